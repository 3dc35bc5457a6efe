"""The web server of ``tidefs dashboard``. Needs the extra ``dashboard``."""
