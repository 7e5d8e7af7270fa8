"""The sizes and data of the cases. The same seed gives every system the same data."""

from __future__ import annotations

import json
import random
import string
import uuid
from collections.abc import Sequence
from dataclasses import dataclass, replace
from datetime import UTC, datetime, timedelta
from typing import Any, TypeVar

T = TypeVar("T")
KEY_PREFIX = "order-"
ROWS_PER_CUSTOMER = 10
STATES = ("new", "packed", "shipped", "delivered", "returned")
AWKWARD_LETTERS = ",\"'äéßж中"


@dataclass(frozen=True)
class Inputs:
    """The defaults are the usual inputs, which seed 0 selects."""

    seed: int = 0
    size_factor: float = 1.0
    shards: int = 1
    many_shards: int = 8  # of the cases that end in `-shards`
    batch_rows: int = 1_000
    value_bytes: int = 256
    note_letters: int = 50
    has_random_keys: bool = False
    has_awkward_text: bool = False  # quotes, separators, letters beyond ASCII, and nulls

    def scaled(self, factor: float) -> Inputs:
        return replace(self, size_factor=self.size_factor * factor)

    def size(self, usual: int) -> int:
        return max(2, round(usual * self.size_factor))

    def value(self, length: int = 0) -> bytes:
        """Incompressible bytes."""
        return random.Random(self.seed).randbytes(length or self.value_bytes)

    def batches(self, items: Sequence[T]) -> list[Sequence[T]]:
        return chunks(items, self.batch_rows)

    def shuffled(self, items: Sequence[T]) -> list[T]:
        return random.Random(self.seed).sample(items, len(items))

    def orders(self, count: int) -> list[Order]:
        rng = random.Random(self.seed)
        alphabet = string.ascii_lowercase + " " * 4 + (AWKWARD_LETTERS if self.has_awkward_text else "")
        text = "".join(rng.choices(alphabet, k=100_000))
        first_time = datetime(2025, 3, 1, tzinfo=UTC)

        def order(number: int) -> Order:
            start = rng.randrange(len(text) - self.note_letters)
            suffix = uuid.UUID(int=rng.getrandbits(128)) if self.has_random_keys else f"{number:08}"
            return Order(
                id=f"{KEY_PREFIX}{suffix}",
                customer=f"c{rng.randrange(count // ROWS_PER_CUSTOMER + 1)}",
                state=rng.choice(STATES),
                placed=first_time + timedelta(seconds=number * 11),
                cents=rng.randrange(1, 100_000),
                weight=None if self.has_awkward_text and number % 7 == 3 else rng.randrange(1, 4_000) / 8,
                gift=number % 5 == 0,
                note=f"{text[start : start + self.note_letters]}#{number}",
            )

        return [order(number) for number in range(count)]

    def describe(self) -> str:
        return (
            f"Seed {self.seed}: {self.size_factor:.2g} times the usual sizes; tables with {self.shards} and "
            f"{self.many_shards} shards; batches of {self.batch_rows:,} rows; values of {self.value_bytes:,} bytes; "
            f"{'random' if self.has_random_keys else 'ascending'} keys; notes of {self.note_letters} "
            f"{'letters, with quotes and beyond ASCII' if self.has_awkward_text else 'ASCII letters'}."
        )


def draw(seed: int) -> Inputs:
    if seed == 0:
        return Inputs()
    rng = random.Random(seed)
    return Inputs(
        seed=seed,
        size_factor=round(2 ** rng.uniform(-1, 1), 1),
        shards=rng.randint(1, 5),
        many_shards=rng.randint(6, 24),
        batch_rows=rng.randint(100, 1_000),
        value_bytes=round(2 ** rng.uniform(4, 11)),
        note_letters=round(2 ** rng.uniform(3, 9)),
        has_random_keys=rng.random() < 0.5,
        has_awkward_text=rng.random() < 0.5,
    )


@dataclass
class Order:
    """A row, of about 200 bytes as JSON with the usual inputs. Its `note` is unique."""

    id: str
    customer: str
    state: str
    placed: datetime
    cents: int
    weight: float | None
    gift: bool
    note: str

    def record(self) -> dict[str, Any]:
        return {**vars(self), "placed": f"{self.placed:%Y-%m-%dT%H:%M:%SZ}"}

    def encode(self) -> bytes:
        return json.dumps(self.record(), separators=(",", ":"), ensure_ascii=False).encode()


def chunks(items: Sequence[T], size: int) -> list[Sequence[T]]:
    return [items[start : start + size] for start in range(0, len(items), size)]
