"""What a program can rely on in the package, as a list of facts. The list may only grow from release to release.

As a script, this file prints the facts of the package that it imports. docs/internals/formats.md says where they go.
"""

import dataclasses
import inspect
import re
import types
import typing
from collections.abc import Callable, Iterator
from pathlib import Path

import rondo

FIXTURES = Path(__file__).resolve().parents[4] / "tests/faults/tests/upgrade/fixtures"


def alternatives(hint: object) -> tuple[object, ...]:
    return typing.get_args(hint) if typing.get_origin(hint) in (typing.Union, types.UnionType) else (hint,)


def spelled(hint: object) -> str:
    """A type without its module, in the same words in every version of Python."""
    if isinstance(hint, list):
        return f"[{', '.join(map(spelled, hint))}]"
    if len(alternatives(hint)) > 1:
        return " | ".join(sorted(map(spelled, alternatives(hint))))
    if origin := typing.get_origin(hint):
        return spelled(origin) + spelled(list(typing.get_args(hint)))
    return "None" if hint is types.NoneType else getattr(hint, "__name__", repr(hint))


def of_function(function: Callable[..., object]) -> Iterator[str]:
    """A function may come to take further types and optional parameters, so each is a fact of its own."""
    hints = typing.get_type_hints(function)
    awaited = "an awaitable of " if inspect.iscoroutinefunction(function) else ""
    wrapped = "a wrapped " if hasattr(function, "__wrapped__") else ""
    yield f"returns {awaited}{wrapped}{spelled(hints.pop('return', None))}"
    required = []
    for place, (name, parameter) in enumerate(inspect.signature(function).parameters.items()):
        if parameter.kind is parameter.VAR_KEYWORD:
            (options,) = typing.get_args(hints.pop(name))
            hints |= typing.get_type_hints(options)
            required += sorted(options.__required_keys__)
        elif parameter.default is parameter.empty:
            required.append(name)
        else:
            yield f"defaults {name} to {parameter.default!r}"
        if parameter.kind is parameter.POSITIONAL_OR_KEYWORD:
            yield f"takes {name} at {place}"
    yield f"requires ({', '.join(required)})"
    yield from (f"takes {name}: {spelled(one)}" for name, hint in hints.items() for one in alternatives(hint))


def of_class(kind: type) -> Iterator[str]:
    yield from (f" is a {base.__name__}" for base in kind.__mro__)
    yield from (f".{name}: {spelled(hint)}" for name, hint in typing.get_type_hints(kind).items())
    is_data = dataclasses.is_dataclass(kind)
    if is_data:
        yield f" is a dataclass, {'hashable' if kind.__hash__ else 'not hashable'}"
    else:
        yield from (f".{name}" for name in re.findall(r"self\.([a-z]\w*)", inspect.getsource(kind.__init__)))
    for name, member in inspect.getmembers(kind):
        if re.match("_[^_]", name):
            continue
        if isinstance(member, property):
            yield f".{name}: {spelled(typing.get_type_hints(member.fget)['return'])}"
        # The methods that a dataclass generates differ between versions of Python. Only its constructor has types.
        elif inspect.isfunction(member) and member.__annotations__:
            yield from (f".{name} {fact}" for fact in of_function(member))


def facts() -> set[str]:
    found = set(rondo.__all__)
    for name in rondo.__all__:
        if inspect.isclass(item := getattr(rondo, name)):
            found.update(name + fact for fact in of_class(item))
        elif inspect.isfunction(item):
            found.update(f"{name} {fact}" for fact in of_function(item))
    return found


def test_nothing_that_a_release_has_offered_is_gone() -> None:
    recorded = sorted(FIXTURES.glob("*/python.txt"))
    assert recorded
    for file in recorded:
        gone = sorted(set(file.read_text().splitlines()) - facts())
        assert not gone, "\n".join([f"gone since {file.parent.name}:", *gone])


if __name__ == "__main__":
    print("\n".join(sorted(facts())))
