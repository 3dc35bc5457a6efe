"""Makes a text from a user or another machine safe to print."""


def on_one_line(text: str) -> str:
    """Escape the characters that a terminal would interpret, or that XML excludes."""
    return "".join(
        character if character.isprintable() else ascii(character)[1:-1] for character in text
    )
