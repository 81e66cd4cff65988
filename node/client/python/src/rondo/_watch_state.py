"""The file in which a watch keeps its place: one line with the id, and the bucket and prefix that it is good for."""

import codecs
import os
import re
from pathlib import Path
from urllib.parse import unquote

from ._errors import RondoError

# A longer file is something else.
BYTES_MAX = 8 << 10


class WatchState:
    def __init__(self, path: str | os.PathLike[str], watched: str) -> None:
        self.path, self.watched = Path(path).resolve(), watched
        self.saved: str | None = None

    def load(self) -> str | None:
        """Returns the saved id, or `None` if the file is missing or empty."""
        try:
            with self.path.open("rb") as file:
                data = file.read(BYTES_MAX)
        except FileNotFoundError:
            return None
        is_wide = data.startswith((codecs.BOM_UTF16_LE, codecs.BOM_UTF16_BE))
        words = data.decode("utf-16" if is_wide else "utf-8-sig", "replace").split()
        if not words:
            return None
        if words[2:] or not re.fullmatch("[0-9]{1,19}(-[0-9]{1,20})*", words[0]):
            raise RondoError(f"the state file {self.path} must contain one line that starts with an event id")
        if words[1:] and unquote(words[1]) != unquote(self.watched):
            raise RondoError(f"the state file {self.path} is for {words[1]!r}, not for {self.watched!r}")
        return words[0]

    def save(self, place: str | None) -> None:
        """Changes the file in one step. A power loss may bring back the earlier line, which only repeats events."""
        if place is None or place == self.saved:
            return
        line = f"{place} {self.watched}\n".encode("ascii")
        if self.saved is None or not self.overwrite(line):
            self.replace(line)
        self.saved = place

    def overwrite(self, line: bytes) -> bool:
        """A sync for each event would be slow. A line of the same length needs none: the id is in the first sector."""
        try:
            with self.path.open("r+b", buffering=0) as file:
                return os.fstat(file.fileno()).st_size == len(line) and file.write(line) == len(line)
        except OSError:
            return False

    def replace(self, line: bytes) -> None:
        new = self.path.with_name(f"{self.path.name}.{os.getpid()}.new")
        try:
            with new.open("wb") as file:
                file.write(line)
                file.flush()
                os.fsync(file.fileno())
            new.replace(self.path)
        finally:
            new.unlink(missing_ok=True)
