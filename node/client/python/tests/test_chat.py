"""The chat of docs/app works exactly as it is printed, on the cluster that its own test starts."""

import os
import re
import subprocess
import sys
from pathlib import Path

from cluster import own_ports

DOCS = Path(__file__).parents[4] / "docs"


def blocks(page: str, language: str) -> str:
    return "\n".join(re.findall(f"```{language}\n(.*?)```", (DOCS / page).read_text(), re.DOTALL))


def test_the_chat_of_the_manual(tmp_path: Path) -> None:
    pages = re.findall(r"\((app/.*?)\)", (DOCS / "SUMMARY.md").read_text())
    pages.remove("app/recipes.md")  # The tests of the command line run it.
    pages.remove("app/testing.md")
    chat = "\n".join(blocks(page, "python") for page in pages)
    (tmp_path / "chat.py").write_text(chat)
    (tmp_path / "buckets.yaml").write_text(blocks("app/buckets.md", "yaml"))
    (tmp_path / "test_join.py").write_text(blocks("app/testing.md", "python").replace("17700", str(own_ports())))
    (tmp_path / "rondo").symlink_to(os.environ["RONDO_TEST_BINARY"])
    environment = {name: value for name, value in os.environ.items() if not name.startswith("RONDO_")}
    environment["PATH"] = f"{tmp_path}:{os.environ['PATH']}"

    command = [sys.executable, "-m", "pytest", "--quiet", "--capture=no"]
    run = subprocess.run(command, cwd=tmp_path, env=environment, stdout=subprocess.PIPE, text=True, check=False)
    assert run.returncode == 0, run.stdout
    # A comment on a line of its own is a line of the output.
    expected = re.findall("^# (.*)", chat, re.MULTILINE)
    assert len(expected) >= len(pages)
    assert "\n".join(expected) in run.stdout
