"""What kind of run one seed is. Drawn differently for every seed: swarm testing."""

import random
from ast import literal_eval
from dataclasses import asdict, dataclass, replace
from typing import NamedTuple

from tidefs.client.modes import MODES, ValidityBasis, mode_named

from .nemesis import CHUNK_FAULTS, FAULTS, POWER_FAULTS
from .nemesis_disconnection import DISCONNECTION_FAULTS
from .nemesis_locks import LOCK_FAULTS

KIB = 1024
LOCKS_IN = 0.3
"""So many runs are about locks."""
WITNESSES_IN = 0.15
"""So many of the others are about mounts that work on the same files."""

VISITORS_IN = 0.1
"""And in so many each mount has caches that others do not know of."""
VOLUMES_IN = 0.3
"""So many runs with applications that work for themselves are about volumes."""

MAIL_IN = 0.1
"""In so many runs mail is delivered, on volumes that are full at times, and days pass."""

MAPPINGS_IN = 0.1
"""And in so many of the others files are mapped."""

DEATHS = ("kill_client", "crash_client")
DISCONNECTED = ("cut_off", "kill_client", "die_writing")
"""What happens to mounts that work without servers."""
POWER_OF_CLIENTS = ("lose_power", "crash_client")
"""The same, where it is known what was not synced."""

AUTHORS_IN = 0.5
"""The share of runs in mode ``coda`` in which authors edit documents."""
OFFLINE_FEATURES = {
    "limited_access": 0.3,
    "open_files": 0.6,
    "backup_saves": 0.6,
    "file_sets": 0.4,
    "quotas": 0.3,
    "several_volumes": 0.3,
    "slow_link": 0.2,
    "client_power_loss": 0.4,
}
"""The options of such a run, each with the share of runs that have it."""

WORKERS = (
    *("callers", "lock_callers", "applications", "rivals", "lockers", "counters", "appenders"),
    *("name_witnesses", "byte_witnesses", "attribute_witnesses", "home_witnesses", "visitors"),
    *("mappers", "travellers", "authors"),
)

COHERENT = tuple(name for name, mode in MODES.items() if not mode.disconnects)
"""The modes in which nobody works on what others may have changed long ago."""

LINEARIZABLE = tuple(
    name
    for name in COHERENT
    if MODES[name].leases or MODES[name].attributes.basis is ValidityBasis.NEVER
)
"""The modes in which nothing is believed that is not true. (Where files are opened as a whole, that
is an operation, and so is a close.)"""


class Timeout(NamedTuple):
    """How often a leader is heard, and how long a follower waits for it, in milliseconds."""

    heartbeat_ms: int
    election_ms: int


@dataclass(frozen=True)
class Options:
    """Fewer kinds of faults in one run let it get further; over many runs all meet.

    ``clients`` with ``applications`` and ``rivals`` use mounts and chunkservers; ``callers`` ask
    only the metaservers. A run has either, or both.
    """

    members: int
    timeout: Timeout
    checkpoint_entries: int
    log_segment_bytes: int
    kept_state: bool
    callers: int
    calls: int
    mode: str
    chunkservers: int
    replicas: int
    clients: int
    applications: int
    rivals: int
    steps: int
    wandering: bool
    think_max_s: float
    faults: tuple[str, ...]
    pause_max_s: float
    one_stays_down: bool
    lock_callers: int = 0
    lockers: int = 0
    counters: int = 0
    appenders: int = 0
    logs_emptied: bool = False
    """Appenders empty the file now and then, as log rotation does."""
    mailers: int = 0
    passersby: int = 0
    """Sessions that begin, ask one thing and end, as long as applications work."""
    name_witnesses: int = 0
    byte_witnesses: int = 0
    attribute_witnesses: int = 0
    home_witnesses: int = 0
    visitors: int = 0
    mappers: int = 0
    """Programs that map files: their mounts have a kernel with pages."""
    travellers: int = 0
    """Applications that change the same files, each on a mount that works without servers."""
    volumes: bool = False
    """Each application works in a volume of its own, and somebody keeps house."""
    authors: int = 0
    """Applications that edit the same documents, each on a mount in mode ``coda``."""
    limited_access: bool = False
    """Some clients may use only one volume or directory, or act only as one user."""
    open_files: bool = False
    """Authors keep files open, and at times locked, across a disconnection."""
    backup_saves: bool = False
    """Authors also save as vim does: rename to a backup, write a new file, remove the backup."""
    file_sets: bool = False
    """Authors also change databases: a main file with a companion."""
    quotas: bool = False
    """The authors' volumes are full at times."""
    several_volumes: bool = False
    """The documents are in two volumes."""
    slow_link: bool = False
    """The first author has an uplink of at most 1 Mbit/s."""
    client_power_loss: bool = True
    """False removes the faults in which a client loses power."""

    @property
    def active_faults(self) -> tuple[str, ...]:
        """The faults that no option turns off."""
        never = () if self.client_power_loss else POWER_OF_CLIENTS
        return tuple(fault for fault in self.faults if fault not in never)

    @property
    def sharers(self) -> int:
        """Applications that share files under locks."""
        return self.lockers + self.counters + self.appenders + self.mailers

    @property
    def witnesses(self) -> int:
        """Applications whose calls, on all mounts, must be linearizable."""
        shared = self.name_witnesses + self.byte_witnesses + self.attribute_witnesses
        return shared + self.home_witnesses

    @property
    def writes_back(self) -> bool:
        """Whether mounts may make changes that they tell the servers of later. What one that lives
        has done when it loses its session may be refused afterwards, which is told to people and
        not to applications: there it may not. (But to who syncs, on which mailers rely. Travellers
        know what a mount that died had not sent.)"""
        mode, lost = mode_named(self.mode), {*LOCK_FAULTS, "isolate"}
        if mode.sessions:  # what it keeps on its disk comes back later
            lost |= {*DEATHS, *POWER_OF_CLIENTS, "die_writing"}
        knows = self.mailers + self.travellers + self.authors > 0
        return mode.write_back and (knows or lost.isdisjoint(self.faults))

    @classmethod
    def draw(
        cls,
        chance: random.Random,
        of_locks: random.Random | None,
        of_mounts: random.Random | None = None,
    ) -> "Options":
        """One of everything. ``of_locks``: whether it is about locks, and how; None: it is not.
        ``of_mounts``: the same of mounts that work on the same files."""
        options = cls._draw(chance)
        if of_locks is not None and of_locks.random() < LOCKS_IN:
            return options._with_locks(of_locks)
        about = 1.0 if of_mounts is None else of_mounts.random()
        if of_mounts is not None and about < WITNESSES_IN + VISITORS_IN:
            return options._on_same_files(of_mounts, "nfs" if about >= WITNESSES_IN else None)
        return options

    @classmethod
    def of_mode(cls, mode: str, chance: random.Random, of_mounts: random.Random) -> "Options":
        """Mounts of one mode that work on the same files, whatever the seed would be about."""
        if mode_named(mode).disconnects:
            return cls._draw(chance)._disconnected(of_mounts, mode)
        return cls._draw(chance)._on_same_files(of_mounts, mode)

    @classmethod
    def _draw(cls, chance: random.Random) -> "Options":
        calling = chance.random() < 0.65
        mounting = not calling or chance.random() < 0.3
        replicas = chance.choice((1, 2, 3))
        clients = chance.choice((1, 1, 2, 3)) if mounting else 0
        return cls(
            members=chance.choice((1, 3, 3, 3, 3, 5)),
            timeout=chance.choice((Timeout(150, 600), Timeout(250, 1000), Timeout(400, 1600))),
            checkpoint_entries=chance.choice((10, 30, 100)),
            log_segment_bytes=chance.choice((1, 2, 8)) * KIB,
            kept_state=chance.random() < 0.5,
            callers=chance.choice((2, 3, 4)) if calling else 0,
            calls=chance.choice((50, 100, 150)),
            mode=chance.choice(("nfs", "uncached")),
            chunkservers=replicas + chance.choice((0, 0, 1)) if mounting else 0,
            replicas=replicas,
            clients=clients,
            applications=clients + chance.choice((0, 1)) if mounting else 0,
            rivals=chance.choice((0, 0, 2, 3)) if mounting else 0,
            steps=chance.choice((20, 40, 80)),
            wandering=chance.random() < 0.4,
            think_max_s=chance.choice((0.02, 0.1, 0.3)),
            faults=_draw_faults(chance, mounting=mounting),
            pause_max_s=chance.choice((0.2, 0.6, 2.0)),
            one_stays_down=chance.random() < 0.5,
        )

    def _with_locks(self, chance: random.Random) -> "Options":
        """Files are shared under locks, and nothing else is done; or names and registers beside
        locks, without mounts."""
        if not self.clients or (self.callers and chance.random() < 0.5):
            some = replace(self, clients=0, applications=0, rivals=0, chunkservers=0)
            calling = _draw_faults(chance, mounting=False)
            return replace(some, callers=0, lock_callers=chance.choice((2, 3, 4)), faults=calling)
        faults = _draw_faults(chance, mounting=True)
        return replace(
            self,
            callers=0,
            applications=0,
            rivals=0,
            clients=chance.choice((2, 2, 3)),
            lockers=chance.choice((0, 2, 3, 4)),
            counters=chance.choice((0, 2, 3)),
            appenders=chance.choice((0, 2, 3)),
            steps=chance.choice((10, 20, 40)),
            faults=(*faults, *chance.sample(LOCK_FAULTS, chance.choice((0, 1, len(LOCK_FAULTS))))),
            logs_emptied=chance.random() < 0.5,
        )

    def _on_same_files(self, chance: random.Random, mode: str | None) -> "Options":
        """Two or three mounts, and about as many who work on the same names, bytes, attributes.
        ``mode`` None: one in which what is done is seen at once."""
        faults = _draw_faults(chance, mounting=True)
        lost = chance.sample(LOCK_FAULTS, chance.choice((0, 1, len(LOCK_FAULTS))))
        counts = [chance.choice((0, 2, 3, 4)) for _ in range(3)]
        options = replace(
            self,
            callers=0,
            applications=0,
            rivals=0,
            mode=mode or chance.choice(LINEARIZABLE),
            chunkservers=self.replicas + chance.choice((0, 0, 1)),
            clients=chance.choice((2, 2, 3)),
            name_witnesses=counts[0],
            byte_witnesses=counts[1],
            attribute_witnesses=counts[2] if any(counts[:2]) else 3,
            steps=chance.choice((20, 40, 60)),
            think_max_s=chance.choice((0.01, 0.05, 0.3, 1.0)),
            faults=(*faults, *lost),
        )
        if options.mode in LINEARIZABLE:
            return options._with_deaths(chance)
        nobody = {"name_witnesses": 0, "byte_witnesses": 0, "attribute_witnesses": 0}
        several = max(2, counts[1])
        emptied = chance.random() < 0.5
        return replace(
            options, **nobody, visitors=several, appenders=counts[2], logs_emptied=emptied
        )

    def _disconnected(self, chance: random.Random, mode: str) -> "Options":
        """Mounts that are cut off at times. No members change: one who comes back would not know
        whom to look for."""
        clients = chance.choice((1, 2, 2, 3))
        faults = _draw_faults(chance, mounting=True) if chance.random() < 0.5 else ()
        client_faults = chance.sample(DISCONNECTED, chance.randint(1, len(DISCONNECTED)))
        never = {"change_members", "isolate", *DEATHS}
        options = replace(
            self,
            **dict.fromkeys(WORKERS, 0) | {chance.choice(("applications", "travellers")): clients},
            mode=mode,
            members=chance.choice((1, 1, 3)),
            chunkservers=self.replicas + chance.choice((0, 0, 1)),
            clients=clients,
            wandering=False,
            steps=chance.choice((40, 80)),
            think_max_s=chance.choice((0.3, 1.0, 2.0)),
            pause_max_s=chance.choice((2.0, 6.0, 15.0)),
            faults=(*(one for one in faults if one not in never), *client_faults, "cut_off"),
        )
        if not options.travellers or chance.random() < 0.5:
            return options
        return replace(options, faults=(*options.faults, *POWER_OF_CLIENTS))

    def with_offline_features(self, chance: random.Random) -> "Options":
        """In mode ``coda``, a mix of OFFLINE_FEATURES. Most of them need authors."""
        if not mode_named(self.mode).disconnects:
            return self
        features = {name: chance.random() < share for name, share in OFFLINE_FEATURES.items()}
        if chance.random() >= AUTHORS_IN:
            return replace(self, limited_access=features["limited_access"])
        clients = chance.choice((1, 2, 2, 2, 2, 3))
        # A chunkserver that loses power may lose the bytes of a file that was closed, not synced.
        never = (*POWER_OF_CLIENTS, "crash_chunkserver", "crash_chunkservers")
        faults = [fault for fault in self.faults if fault not in never]
        return replace(
            self,
            **dict.fromkeys(WORKERS, 0) | {"authors": clients} | features,
            clients=clients,
            steps=chance.choice((30, 50)),
            think_max_s=chance.choice((1.0, 2.0, 3.0)),
            pause_max_s=chance.choice((4.0, 8.0, 15.0)),
            faults=(*faults, *POWER_OF_CLIENTS, *["cut_off"] * len(faults)),
        )

    def with_mail(self, chance: random.Random) -> "Options":
        """Nothing else is done, but for sessions that come and go. No packet is lost: without a
        Recall that TCP would have repeated, a session ends."""
        nobody = dict.fromkeys(WORKERS, 0)
        faults = _draw_faults(chance, mounting=True)
        lost = chance.sample(LOCK_FAULTS, chance.choice((0, 1, len(LOCK_FAULTS))))
        return replace(
            self,
            **nobody,
            mode=chance.choice(("strict", "strict", *COHERENT)),
            chunkservers=self.replicas + chance.choice((0, 0, 1)),
            clients=chance.choice((1, 2, 2, 3)),
            mailers=chance.choice((1, 2, 4)),
            passersby=chance.choice((0, 1, 2)),
            volumes=chance.random() < 0.5,
            steps=chance.choice((10, 20, 40)),
            think_max_s=chance.choice((0.1, 0.3, 2.0)),
            faults=(*(one for one in faults if one != "weather"), *lost, "pass_days"),
        )

    def with_mappings(self, chance: random.Random) -> "Options":
        """Files are mapped, and nothing else is done. Where changes are written back nobody dies,
        for what is not synced may be lost then."""
        mode = chance.choice(COHERENT)
        lost = DEATHS if mode_named(mode).write_back else ()
        faults = _draw_faults(chance, mounting=True)
        clients = chance.choice((1, 2, 2))
        mappers = clients * chance.choice((2, 3, 3))
        return replace(
            self,
            **{**dict.fromkeys(WORKERS, 0), "mappers": mappers},
            mode=mode,
            members=chance.choice((1, 1, 3)),
            chunkservers=self.replicas + chance.choice((0, 0, 1)),
            clients=clients,
            steps=chance.choice((5, 10, 15)),
            think_max_s=chance.choice((0.01, 0.3)),
            faults=tuple(fault for fault in faults if fault not in lost),
        )

    def _with_deaths(self, chance: random.Random) -> "Options":
        """In some runs where changes are written back clients die, and are not cut off for long."""
        mode = mode_named(self.mode)
        if mode.sessions or not mode.write_back or chance.random() < 0.5:
            return self
        faults = [fault for fault in self.faults if fault not in (*LOCK_FAULTS, "isolate")]
        deaths = chance.choice((DEATHS, DEATHS[:1], DEATHS[1:]))
        pause_max_s = chance.choice((0.6, 2.0, 6.0))
        options = replace(self, faults=(*faults, *deaths), pause_max_s=pause_max_s)
        homes = chance.choice((0, self.clients, self.clients, 2 * self.clients))
        if not homes:
            return options
        nobody = {"name_witnesses": 0, "byte_witnesses": 0, "attribute_witnesses": 0}
        return replace(
            options,
            **nobody,
            home_witnesses=homes,
            steps=chance.choice((60, 120)),
            think_max_s=chance.choice((0.05, 0.3)),
        )

    def changed(self, text: str) -> "Options":
        """As ``key=value,key=value`` says, for numbers and words."""
        kinds = {key: type(value) for key, value in asdict(self).items()}
        pairs = [pair.split("=") for pair in text.split(",")]
        return replace(self, **{key: kinds[key](literal_eval(value)) for key, value in pairs})

    def with_faults(self, names: str) -> "Options":
        """Only these faults (names, or ``power`` for all machines at once), and work for them."""
        faults = POWER_FAULTS if names == "power" else tuple(names.split(","))
        unknown = {*faults} - {*FAULTS, *LOCK_FAULTS, *DISCONNECTION_FAULTS}
        assert not unknown, f"unknown: {unknown}"
        return replace(self, faults=faults, think_max_s=0.1)


def _draw_faults(chance: random.Random, *, mounting: bool) -> tuple[str, ...]:
    """Some of those that there is something for, and members that change more often than not."""
    possible = [fault for fault in FAULTS if mounting or fault not in CHUNK_FAULTS]
    faults = chance.sample(possible, chance.choice((0, 1, 2, 3, 4, 6, 8, len(possible))))
    if faults and chance.random() < 0.5:
        faults += ["change_members"] * (1 + len(faults) // 4)
    return tuple(faults)
