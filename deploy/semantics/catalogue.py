"""The catalogue of all litmus tests, simplest first. Pure."""

from . import of_bytes, of_cut_off, of_names, of_races
from .model import Litmus

CATALOGUE: dict[str, Litmus] = {
    test.name: test
    for test in (*of_bytes.TESTS, *of_names.TESTS, *of_races.TESTS, *of_cut_off.TESTS)
}
