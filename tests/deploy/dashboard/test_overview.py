"""The frame and the Overview page, in a browser."""

from tidefs.tests.deploy.dashboard.browsing import expect


def test_the_frame_shows_the_health(dashboard, visit):
    page = visit(dashboard)
    expect(page.locator("#health")).to_have_text("Healthy")
    assert dashboard.secret not in page.url
    page.reload()
    expect(page.locator("#health")).to_have_text("Healthy")
