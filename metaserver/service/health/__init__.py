"""The leader's health checks. Each module checks one subject; ``checks.py`` lists them."""
