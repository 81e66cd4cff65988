"""Follows the changes of the orders, and keeps a copy of each in a folder. A search index would be fed in the same way."""

import sys
from pathlib import Path
from urllib.parse import quote, unquote

import rondo

db = rondo.Client()
folder = Path(sys.argv[1])
folder.mkdir(parents=True, exist_ok=True)


def copy(key: str) -> None:
    """Makes the file equal to the order. An event can come twice, so this must be safe to repeat."""
    file, order = folder / f"{quote(key, safe='')}.json", db.get("orders", key)
    if order:
        file.write_bytes(order.value.data)
    else:
        file.unlink(missing_ok=True)


for event in db.watch("orders"):
    if event.key is not None:
        copy(event.key)
    else:
        # The watch has begun, or has a gap. Any order may have changed.
        for key in {*db.keys("orders"), *(unquote(file.stem) for file in folder.glob("*.json"))}:
            copy(key)
