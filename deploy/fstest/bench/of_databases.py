"""The case with the durable transactions of databases."""

import os
from contextlib import closing

from .contents import WrongAnswerError, expect, piece, write_all
from .of_data import PAGE
from .programs import NotMeasuredError
from .trial import Trial

LOG_PAGES = 64


def databases(trial: Trial) -> None:
    """Commit with SQLite, and overwrite a log of fixed size as PostgreSQL does."""
    for journal in ("wal", "delete"):
        with trial.attempt(f"sqlite_{journal}"):
            _sqlite(trial, journal)
    with open(trial.directory / "log", "xb", buffering=0) as file:
        write_all(file, piece(0, LOG_PAGES * 2 * PAGE))
        os.fsync(file.fileno())
        with trial.row("overwrite_8k") as timer:
            for number in timer.each(range(trial.sizes.fsyncs)):
                file.seek(number % LOG_PAGES * 2 * PAGE)
                write_all(file, piece(number, 2 * PAGE))
                os.fdatasync(file.fileno())


def _sqlite(trial: Trial, journal: str) -> None:
    try:
        import sqlite3  # noqa: PLC0415 - some builds of Python lack it
    except ImportError:
        raise NotMeasuredError("this Python has no sqlite3") from None
    path = trial.directory / journal
    try:
        with closing(sqlite3.connect(path, isolation_level=None)) as database:
            if database.execute(f"pragma journal_mode={journal}").fetchone() != (journal,):
                raise NotMeasuredError("SQLite cannot use this journal mode here")
            database.executescript("pragma synchronous=full; create table notes (data blob)")
            with trial.row(f"sqlite_{journal}") as timer:
                for number in timer.each(range(trial.sizes.commits)):
                    database.execute("insert into notes values (?)", [piece(number, 100)])
            found = [data for (data,) in database.execute("select data from notes order by rowid")]
    except sqlite3.OperationalError as error:  # it hides the errno of a refused lock or mapping
        raise NotMeasuredError(f"SQLite: {error} ({error.sqlite_errorname})") from None
    except sqlite3.DatabaseError as error:
        raise WrongAnswerError(f"{path}: {error}") from None
    expect(found, [piece(number, 100) for number in range(timer.done)], path)
