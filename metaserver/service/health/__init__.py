"""The leader's health checks. ``checks.py`` lists them."""
