"""The names of the hours in the trash. Pure, and defined for every time."""

HOUR_NS = 3_600 * 10**9
_MARCH_0_TO_1970 = 719_468
"""Days from the 1st of March of the year 0."""


def hour_name(wall_ns: int) -> bytes:
    """The beginning of the hour in UTC: ``2026-03-01T12Z``."""
    days, hour = divmod(wall_ns // HOUR_NS, 24)
    return b"%04d-%02d-%02dT%02dZ" % (*_date(days), hour)


def _date(days: int) -> tuple[int, int, int]:
    """Year, month and day, so many days after 1970 began. The year is counted from March on, so
    that the 29th of February is the last day of one."""
    days += _MARCH_0_TO_1970
    era, day_of_era = divmod(days, 146_097)  # of 400 years
    year = (day_of_era - day_of_era // 1_460 + day_of_era // 36_524 - day_of_era // 146_096) // 365
    day_of_year = day_of_era - (365 * year + year // 4 - year // 100)
    month = (5 * day_of_year + 2) // 153
    day = day_of_year - (153 * month + 2) // 5 + 1
    return era * 400 + year + (month >= 10), (month + 2) % 12 + 1, day
