"""The names of the hourly directories in the trash. Pure, and defined for every time."""

HOUR_NS = 3_600 * 10**9
_MARCH_0_TO_1970 = 719_468
"""Days from the 1st of March of the year 0."""


def hour_name(wall_ns: int) -> bytes:
    """The beginning of the hour in UTC: ``2026-03-01T12Z``."""
    days, hour = divmod(wall_ns // HOUR_NS, 24)
    return b"%04d-%02d-%02dT%02dZ" % (*_date(days), hour)


def _date(days: int) -> tuple[int, int, int]:
    """Return year, month and day for a number of days since 1970. The calculation starts each year
    in March, so that the 29th of February is the last day of a year."""
    days += _MARCH_0_TO_1970
    era, day_of_era = divmod(days, 146_097)  # an era has 400 years
    year = (day_of_era - day_of_era // 1_460 + day_of_era // 36_524 - day_of_era // 146_096) // 365
    day_of_year = day_of_era - (365 * year + year // 4 - year // 100)
    month = (5 * day_of_year + 2) // 153
    day = day_of_year - (153 * month + 2) // 5 + 1
    return era * 400 + year + (month >= 10), (month + 2) % 12 + 1, day
