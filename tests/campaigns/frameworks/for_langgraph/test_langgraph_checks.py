"""The examples of docs/how-to/frameworks/langgraph.md, and what the conformance suite does not cover:
test_langgraph_checks.py URL.

CI runs it too.
"""

import asyncio
import sys
import unittest
from datetime import timedelta
from typing import Annotated, TypedDict
from unittest import mock

import comparison
import flotta
import pages
import recorded_rows
from flotta.contrib import langgraph as adapter
from flotta.contrib.langgraph import Saver
from langgraph.channels.delta import DeltaChannel
from langgraph.checkpoint.base import empty_checkpoint
from langgraph.graph import START, StateGraph

URL = sys.argv.pop(1)
saver = Saver(f"{URL}/checkpoints")


def extend(items: list[int], writes: list[list[int]]) -> list[int]:
    return [*items, *(item for write in writes for item in write)]


class Numbers(TypedDict):
    items: Annotated[list[int], DeltaChannel(extend, snapshot_frequency=3)]


def config_of(thread: str, namespace: str = "") -> dict:
    return {"configurable": {"thread_id": thread, "checkpoint_ns": namespace}}


class Checks(unittest.TestCase):
    def test_matches_sqlite_under_races_and_outages(self) -> None:
        comparison.compare_all("langgraph", URL, range(1))

    def test_reads_rows_of_earlier_releases(self) -> None:
        recorded_rows.check("langgraph", URL)

    def test_the_examples_print_what_the_page_says(self) -> None:
        pages.run_examples("how-to/frameworks/langgraph.md", URL)

    def test_pruning_and_copying_keep_what_a_delta_channel_needs(self) -> None:
        builder = StateGraph(Numbers).add_node("idle", lambda state: {}).add_edge(START, "idle")
        graph, thread = builder.compile(checkpointer=saver), config_of("deltas")
        for number in range(5):
            graph.invoke({"items": [number]}, thread)
        before = len(list(saver.list(thread)))
        saver.prune(["deltas"])
        saver.copy_thread("deltas", "copy")
        self.assertIn(len(list(saver.list(thread))), range(2, before))
        for name in ("deltas", "copy"):
            self.assertEqual(graph.get_state(config_of(name)).values, {"items": [0, 1, 2, 3, 4]})

    def test_list_takes_an_id_together_with_before(self) -> None:
        first, second = (saver.put(config_of("bounds"), empty_checkpoint(), {}, {}) for _ in range(2))
        self.assertEqual([saved.config for saved in saver.list(first, before=second)], [first])
        self.assertEqual([*saver.list(second, before=first), *saver.list(first, before=first)], [])

    def test_negative_limit_is_refused(self) -> None:
        with self.assertRaisesRegex(flotta.InvalidArgumentError, "^limit is -1"):
            list(saver.list(None, limit=-1))

    def test_history_is_complete_across_pages(self) -> None:
        stored = []
        for step in range(14):
            config = saver.put(config_of("pages", "" if step % 3 else "sub"), empty_checkpoint(), {"odd": step % 2}, {})
            saver.put_writes(config, [("n", step)], "task")
            stored.insert(0, saver.get_tuple(config))
        self.assertEqual([saved.pending_writes for saved in stored], [[("task", "n", 13 - n)] for n in range(14)])

        async def collect(config: dict, options: dict) -> list:
            return [saved async for saved in saver.alist(config, **options)]

        whole_thread = {"configurable": {"thread_id": "pages"}}
        in_root = [saved for saved in stored if not saved.config["configurable"]["checkpoint_ns"]]
        for config, history in ((whole_thread, stored), (config_of("pages"), in_root)):
            odd = [saved for saved in history if saved.metadata["odd"]]
            for options, expected in (
                ({}, history),
                ({"limit": 7}, history[:7]),
                ({"before": history[1].config}, history[2:]),
                ({"filter": {"odd": 1}, "limit": 3}, odd[:3]),
                ({"filter": {"odd": 2}}, []),
            ):
                with mock.patch.object(adapter, "PAGE_SIZE", 2):
                    self.assertEqual(list(saver.list(config, **options)), expected)
                    self.assertEqual(asyncio.run(collect(config, options)), expected)

    def test_history_is_read_as_it_is_consumed(self) -> None:
        for _ in range(8):
            saver.put(config_of("large"), empty_checkpoint() | {"channel_values": {"n": bytes(600_000)}}, {}, {})
        for config in ({"configurable": {"thread_id": "large"}}, config_of("large")):
            with mock.patch.object(saver.serde, "loads_typed", side_effect=saver.serde.loads_typed) as decode:
                history = saver.list(config)
                next(history)
                self.assertLessEqual(decode.call_count, adapter.FIRST_PAGE_SIZE)
                self.assertEqual(len(list(history)), 7)

    def test_thread_names_do_not_collide(self) -> None:
        threads, namespace = ["a", "a}/b", "a/", "", "é" * 2000 + "1", "é" * 2000 + "2"], "deep|" * 500
        for thread in threads:
            saver.put(config_of(thread, namespace), empty_checkpoint(), {}, {})
        for thread in threads:
            (saved,) = saver.list({"configurable": {"thread_id": thread}})
            self.assertEqual(saved.config["configurable"]["thread_id"], thread)
            self.assertEqual(saver.get_tuple(config_of(thread, namespace)), saved)
            saver.delete_thread(thread)

    def test_writes_are_ordered_by_path_and_only_special_ones_are_replaced(self) -> None:
        config = saver.put(config_of("writes"), empty_checkpoint(), {}, {})
        for attempt in (1, 2):
            saver.put_writes(config, [("__error__", attempt)], "a", "second")
            saver.put_writes(config, [("n", attempt * index) for index in range(12)], "b", "first")
        expected = [*(("b", "n", index) for index in range(12)), ("a", "__error__", 2)]
        self.assertEqual(saver.get_tuple(config).pending_writes, expected)

    def test_the_token_is_not_shown(self) -> None:
        self.assertNotIn("secret", repr(vars(Saver(URL.replace("://", "://secret@") + "/checkpoints"))))

    def test_ttl_covers_all_rows_and_writes_outlast_their_checkpoint(self) -> None:
        expiring = Saver(f"{URL}/expiring", ttl_ms=timedelta(hours=5))
        config = expiring.put(config_of("a"), empty_checkpoint(), {}, {})
        asyncio.run(expiring.aput(config, empty_checkpoint(), {}, {}))
        expiring.put_writes(config, [("n", 1)], "task")
        expiring.copy_thread("a", "b")
        with flotta.Client(URL) as client:
            hours = [(row.expire_time_ms - row.create_time_ms) / 3_600_000 for row in client.table("expiring").scan()]
        self.assertEqual(hours, [5, 5, 5, 5, 6, 6])

    def test_ttl_is_rejected_with_a_delta_channel(self) -> None:
        builder = StateGraph(Numbers).add_node("idle", lambda state: {}).add_edge(START, "idle")
        graph = builder.compile(checkpointer=Saver(f"{URL}/checkpoints", ttl_ms=60_000))
        with self.assertRaisesRegex(flotta.InvalidArgumentError, "DeltaChannel"):
            graph.invoke({"items": [1]}, config_of("expiring deltas"))


if __name__ == "__main__":
    unittest.main()
