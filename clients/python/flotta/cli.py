"""The `flotta` command.

Exit codes: 0 done, 1 no such key, table, node, shard or operation (status, check: something is wrong; may-restart,
ready: not now), 2 usage error or missing permission, 3 a condition did not hold, 4 unavailable (a `load` or an admin
request may have started), 5 outcome unknown, 6 other failure.
"""

from __future__ import annotations

import os
import re
import sys
from typing import TYPE_CHECKING

from flotta_runtime.process.program import RESOLVER, RESOLVER_VARIABLE
from flotta_runtime.process.startup_imports import without_collection

if TYPE_CHECKING:
    from flotta.command_line.help_pages import GroupWithHelp

KEY_VERBS = ("put", "get", "del")
# An option has a letter after its dashes. A negative number, an item of a list and a certificate have none.
_NO_OPTION = re.compile(r"--?[^a-zA-Z-].*|---.*", re.DOTALL)
_SHOWN_CHARS = 40
_COMMON_OPTIONS = {
    "--gateway": " ADDRESS",
    "--coordinators": " ADDRESS",
    "--admin": " ADDRESS",
    "--table": " NAME",
    "--timeout": " DURATION",
    "--json": "",
}


def build() -> GroupWithHelp:
    """The application with all installed commands."""
    from flotta.command_line import app

    return app.build()


def main() -> None:
    """Run the command line. Ends with SystemExit."""
    if sys.argv[1:2] in (["worker"], ["server"]) and os.getpid() == 1:
        import signal

        # Process 1 gets only the signals that it handles, and these commands set their handlers after many imports.
        signal.signal(signal.SIGTERM, lambda *_: os._exit(0))
    os.environ.setdefault(RESOLVER_VARIABLE, RESOLVER)
    os.environ.setdefault("GRPC_VERBOSITY", "NONE")  # the command itself explains failed handshakes
    words = sys.argv[1:]
    if words[:1] == ["help"]:
        words = [*words[1:], "--help"]
    with without_collection():
        root = _prepare(words)
    try:
        root(words)
    finally:
        sys.stdout.flush()


def _prepare(words: list[str]) -> GroupWithHelp:
    """Check the words, and import their command."""
    from flotta.command_line.output import set_up_streams

    set_up_streams()
    _check_completion_script()
    _check_places(words)
    if words and words[0] in KEY_VERBS:
        _check_dashes(words)
    root = build()
    if words and not words[0].startswith("-"):
        root.commands.get(words[0])
    return root


def _check_completion_script() -> None:
    """The scripts of 0.10.0 and earlier send a request that click would ignore silently."""
    if os.environ.get("_FLOTTA_COMPLETE", "").startswith("complete_"):
        from flotta.command_line.support import Exit, fail

        fail("the shell's completion script is out of date", Exit.USAGE, "run `flotta --install-completion`")


def _check_places(words: list[str]) -> None:
    """Refuse a command's option before the verb, and a prefix without its option: the parser would only say that there
    is no such option or argument."""
    first, second = [*words[:2], "", ""][:2]
    flag = first.partition("=")[0]
    if flag in _COMMON_OPTIONS:
        problem = f"{flag} goes after the command"
        hint = f"write flotta COMMAND {flag}{_COMMON_OPTIONS[flag]}"
    elif first == "scan" and second and not second.startswith("-"):
        problem = "scan takes its range as options"
        hint = "use --prefix TEXT to scan the keys with a prefix"
    else:
        return
    from flotta.command_line.support import Exit, fail

    fail(problem, Exit.USAGE, hint)


def _check_dashes(words: list[str]) -> None:
    """Refuse a key or value such as `-5`, unless `--` comes before it: the parser would take it for an option."""
    for place, word in enumerate(words):
        if word == "--":
            return
        if _NO_OPTION.fullmatch(word) and not words[place - 1].startswith("-"):
            import shlex

            from flotta.command_line.support import Exit, fail

            begin = word.partition("\n")[0][:_SHOWN_CHARS]
            shown = begin if begin == word else f"{begin}…"
            better = shlex.join(["flotta", *words[:place], "--", shown])
            fail(f"{shown} looks like an option", Exit.USAGE, f"write -- before it: {better}")


if __name__ == "__main__":
    main()
