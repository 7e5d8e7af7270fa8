"""Which public names each page of the API references has. `gen_api_docs.py` writes the pages."""

from __future__ import annotations

from dataclasses import dataclass


@dataclass(frozen=True)
class Page:
    """One page about names of one module."""

    file: str
    """The path in docs/reference."""
    title: str
    intro: str
    module: str = "flotta"
    names: tuple[str, ...] = ()
    """The names that come first, in this order."""
    has_whole_module: bool = False
    """Whether the module's other public names follow, in alphabetical order."""
    prefix: str = ""
    """What precedes a name in its heading."""


@dataclass(frozen=True)
class Reference:
    """The pages about one package."""

    pages: tuple[Page, ...]
    hidden: frozenset[str] = frozenset()
    """Members that only Flotta itself uses."""
    given: frozenset[str] = frozenset()
    """Classes that programs get from others, and never make."""
    told_by: str = ""
    """The class that has the docstrings of members whose own only name it."""


def _submodule(name: str, intro: str) -> Page:
    module = f"flotta.{name}"
    return Page(f"sdk-reference/{name}.md", module, intro, module, has_whole_module=True, prefix=f"{name}.")


SDK_PAGES = (
    Page(
        "sdk-reference/client.md",
        "Client",
        """A client connects to a cluster, and returns the handles of its [tables](table.md) and [queues](queues.md).
[Clients](../sdk.md) has the rules for all calls, and the [how-to guides](../../how-to/) have examples.""",
        names=("Client", "TableInfo", "HeldLock", "TlsFiles", "split_url", "Data", "Duration", "Instant"),
    ),
    Page(
        "sdk-reference/table.md",
        "Table",
        """The calls that read and write rows. They return [scans, snapshots and sessions](reads.md),
[transactions](transactions.md), [indexes](indexes.md) and [watches](watches.md), and raise [errors](errors.md).""",
        names=(
            *("Table", "Entry", "Consistency", "Guarantee", "Get", "Put", "Delete", "Call", "Codec", "RewriteProgress"),
            *("key", "split_key", "Request"),
        ),
    ),
    Page(
        "sdk-reference/reads.md",
        "Scan, Snapshot and Session",
        "See also their [guarantees](../consistency.md#scans).",
        names=("Scan", "Page", "CursorPage", "Snapshot", "Session"),
    ),
    Page(
        "sdk-reference/transactions.md",
        "Transaction and Conditional",
        "See also [`transact`](table.md#tabletransact) and the [guarantees](../transactions.md).",
        names=("Transaction", "TransactionIndex", "Conditional", "Outcome", "outside_transaction"),
    ),
    Page(
        "sdk-reference/indexes.md",
        "Index",
        "See also [`create_index`](table.md#tablecreate_index) and the [guarantees](../indexes.md).",
        names=("Index", "AnyOf", "IndexField", "IndexInfo"),
    ),
    Page(
        "sdk-reference/watches.md",
        "Watch and Live",
        "See also [`watch`](table.md#tablewatch), [`live`](table.md#tablelive) and the [guarantees](../watches.md).",
        names=("Watch", "Change", "Live"),
    ),
    Page(
        "sdk-reference/queues.md",
        "Queue, Job and Consumer",
        "See also [`Client.queue`](client.md#clientqueue) and the [guarantees](../queues.md).",
        names=("Queue", "Job", "Consumer", "JobInfo", "JobScan", "QueueStats", "Schedule", "ScheduleInfo"),
    ),
    Page(
        "sdk-reference/errors.md",
        "flotta.errors",
        """The SDK's exceptions. `flotta` exports them too, except for `CertificateError`, `NotAllowedError`,
`NotFoundError` and `OutOfRangeError`. See also [what to do](../sdk.md#errors) about each.""",
        "flotta.errors",
        has_whole_module=True,
    ),
    Page(
        "sdk-reference/error-reasons.md",
        "Effects and reasons of errors",
        "The values of an [error's](errors.md) `effect` and `reason`, and of a [warning's](../warnings.md) `code`.",
        names=("Effect", "ErrorReason", "WarningCode"),
    ),
    _submodule("hooks", "See also [Workers](../workers.md#hooks)."),
    _submodule("observers", "See also [Observing calls](../observers.md)."),
    _submodule("testing", "See also the [fixtures](../fixtures.md)."),
    _submodule("primatomic", "See also [Coming from Primatomic](../primatomic.md)."),
)
SDK = Reference(
    pages=SDK_PAGES,
    hidden=frozenset({"TlsFiles.signature", "HeldLock.left_s"}),
    given=frozenset(
        {
            "CallInfo",
            "Conditional",
            "Codec",
            "Consumer",
            "Job",
            "JobScan",
            "Queue",
            "JobInfo",
            "QueueStats",
            "Schedule",
            "ScheduleInfo",
            "RewriteProgress",
            "Outcome",
            "HeldLock",
            "LockInfo",
            "Table",
            "Transaction",
            "TransactionIndex",
            "Scan",
            "Session",
            "Snapshot",
            "Watch",
            "Change",
            "Live",
            "Entry",
            "Page",
            "CursorPage",
            "TableInfo",
        }
    ),
)
EMBEDDED = Reference(
    pages=(
        Page(
            "embedded-reference.md",
            "Embedded database reference",
            """Every public name of the package `flotta_embedded`. [The embedded database](../how-to/embedded/embed.md)
explains them with examples.""",
            "flotta_embedded",
            names=("Database", "Registry", "CommandTxn", "Snapshot", "Change", "Member"),
            has_whole_module=True,
        ),
    ),
    hidden=frozenset(
        {
            *("CommandTxn.own", "CommandTxn.end", "Snapshot.row", "Snapshot.put", "Snapshot.delete", "Snapshot.clear"),
            *(
                f"Registry.{name}"
                for name in ("vector", "bulk", "bulk_handler", "bulk_wires", "on_members", "members_hooks")
            ),
            *(f"Registry.{name}" for name in ("call", "functions", "handlers", "is_quick", "keep_row", "kept_rows")),
        }
    ),
    given=frozenset({"CommandTxn", "Snapshot", "Change", "Member"}),
    told_by="AsyncDatabase",
)
REFERENCES = (SDK, EMBEDDED)
