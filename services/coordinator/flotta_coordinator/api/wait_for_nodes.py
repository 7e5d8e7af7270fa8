"""Commands that create the shards of `default`, of mirrors, or of tables that the admin service restores wait a moment
for storage nodes that are about to join. Other new tables do not wait."""

from __future__ import annotations

from flotta_coordinator.core.commands import ClusterCommand
from flotta_coordinator.core.placement import awaited
from flotta_coordinator.core.results import CommandRejection, Result
from flotta_coordinator.core.transitions import apply
from flotta_coordinator.member import Context, CoordinatorMember, refuse_bad_argument, time_left_ms


async def submit_with_nodes(member: CoordinatorMember, command: ClusterCommand, context: Context) -> Result:
    """Submit such a command, and again while its refusal may pass, as when there are too few nodes.
    Before `default` has shards, the first attempt waits until nodes that were registered lately can take replicas, so
    that all of them get shards. These waits have a limit, because some nodes may never come."""
    # Some arguments are wrong whatever nodes join.
    refuse_bad_argument(apply(member.store.state(), command, member.pipeline.now_ms()))
    give_up_ms = member.clock.monotonic_ms() + min(member.wait_limits.nodes_ms, time_left_ms(context) // 2)

    async def changed() -> bool:
        return await member.store.changed(give_up_ms - member.clock.monotonic_ms())

    while _is_early(member) and await changed():
        pass
    while True:
        result = refuse_bad_argument(await member.pipeline.submit(command))
        passing = isinstance(result, CommandRejection) and result.passing
        if not passing or not await changed():
            return result


def _is_early(member: CoordinatorMember) -> bool:
    state = member.store.state()
    return state.default_table is None and bool(awaited(state.nodes.values()))
