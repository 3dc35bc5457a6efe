"""Checks that the steps of an experiment use only files that exist and are open. Pure."""

from collections.abc import Iterable

from .phrases import MistakeError
from .steps import NAMES, Action, File

_READ, _WRITE, _APPEND = "", " to write", " to append"
_OPENED_FOR = {
    **dict.fromkeys(("close_file", "sync", "lock", "try_lock", "unlock"), (_READ, _WRITE, _APPEND)),
    **dict.fromkeys(("write", "add_one", "map"), (_WRITE,)),
    "read": (_READ, _WRITE),
    "append": (_APPEND,),
}
_CREATED_ARGUMENT = {"create": 0, "make": 0, "publish": 0, "rename": 1}


class Usage:
    """Follows the open files and the mappings of each mount. They depend only on that mount's
    steps, so the checks hold for every interleaving."""

    def __init__(self, files: Iterable[File], actions: Iterable[Action]) -> None:
        self._names = {file.name for file in files} | {
            str(action.arguments[_CREATED_ARGUMENT[action.method]])
            for action in actions
            if action.method in _CREATED_ARGUMENT
        }
        self._open: list[dict[str, str]] = [{} for _ in NAMES]
        self._mapped: list[set[str]] = [set() for _ in NAMES]

    def check(self, who: int, action: Action) -> None:
        """Take the next step. MistakeError."""
        if action.method == "crash":
            self._open[who].clear()
            self._mapped[who].clear()
        elif action.arguments and isinstance(name := action.arguments[0], str):
            if name not in self._names and action.method != "look_up":
                raise MistakeError(f'nothing creates {name}; add "file {name} contains old"')
            self._check_descriptor(who, action, name)
            self._check_mapping(who, action.method, name)

    def _check_descriptor(self, who: int, action: Action, name: str) -> None:
        mount, files = NAMES[who], self._open[who]
        purposes = _OPENED_FOR.get(action.method)
        if purposes and files.get(name) not in purposes:
            raise MistakeError(
                f"{mount} does not have {name} open{purposes[0]}; open it with"
                f' "{mount} opens {name}{purposes[0]}"'
            )
        if action.method == "close_file":
            del files[name]
        elif action.method == "open":
            if name in files:
                raise MistakeError(f'{mount} has {name} open already; add "{mount} closes {name}"')
            _, to_write, to_append = action.arguments
            files[name] = _APPEND if to_append else _WRITE if to_write else _READ

    def _check_mapping(self, who: int, method: str, name: str) -> None:
        mount, mapped = NAMES[who], self._mapped[who]
        if method in ("store", "sync_mapping", "unmap") and name not in mapped:
            raise MistakeError(f'{mount} has not mapped {name}; add "{mount} maps {name}"')
        if method == "map":
            mapped.add(name)
        elif method == "unmap":
            mapped.remove(name)
