"""The catalogue of all litmus tests, simplest first. Pure."""

from . import of_data, of_namespace, of_offline, of_races
from .model import Litmus

CATALOGUE: dict[str, Litmus] = {
    test.name: test
    for test in (*of_data.TESTS, *of_namespace.TESTS, *of_races.TESTS, *of_offline.TESTS)
}
