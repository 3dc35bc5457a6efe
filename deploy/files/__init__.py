"""The parts of ``tidefs ls``, ``cat`` and ``cp``."""
