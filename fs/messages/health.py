"""The results of health checks, as the leader reports them."""

from .base import Message

ERROR, WARNING, NOTICE = "error", "warning", "notice"


class Alert(Message):
    """One finding of a health check.

    ``name`` is the stable name of the check, such as ``CLOCK_SKEW``. ``severity``: ERROR (data is
    unavailable or lost) and WARNING (an administrator must act) make the cluster unhealthy; NOTICE
    does not. ``remedy`` is empty if no action is needed.
    """

    name: str
    severity: str
    cause: str
    remedy: str

    def sentence(self) -> str:
        """Cause and remedy in one line."""
        return f"{self.cause}: {self.remedy}" if self.remedy else self.cause


def from_sentence(name: str, severity: str, sentence: str, *, separator: str = ": ") -> Alert:
    """The alert for a message whose remedy follows its last ``separator``."""
    cause, _, remedy = sentence.rpartition(separator)
    return Alert(name, severity, cause, remedy) if cause else Alert(name, severity, sentence, "")
