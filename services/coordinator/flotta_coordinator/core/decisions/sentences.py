"""Turns a decision into a sentence: for operators, or for coordinators that store only sentences."""

from __future__ import annotations

from collections.abc import Mapping
from dataclasses import replace

from flotta_coordinator.core.decision_arguments import Argument
from flotta_coordinator.core.decisions.older_wording import STORED_SENTENCES
from flotta_coordinator.core.decisions.rewording import in_plain_words
from flotta_coordinator.core.decisions.templates import fill
from flotta_coordinator.core.decisions.wording import SENTENCES
from flotta_coordinator.core.state import Decision


def sentence_of(decision: Decision) -> str:
    """What operators read."""
    if not decision.code:
        return in_plain_words(decision.reason)
    return _worded(decision, SENTENCES)


def as_older_releases_store(decision: Decision) -> Decision:
    """The decision with a sentence in place of its code and arguments. One that no older release makes keeps those:
    its command has a later level, and services try commands before they are marked as `coded`."""
    if decision.code in SENTENCES and decision.code not in STORED_SENTENCES:
        return decision
    return replace(decision, reason=_worded(decision, STORED_SENTENCES), code="", arguments=())


def _worded(decision: Decision, templates: Mapping[str, str]) -> str:
    arguments = {argument.name: argument for argument in decision.arguments}
    arguments["subject"] = Argument("subject", decision.subject)
    return fill(templates[decision.code], arguments)
