"""LangGraph's checkpoints of a chat. Its state keeps the last messages, so the work is linear in the turns."""

from __future__ import annotations

import uuid
from abc import ABC, abstractmethod
from functools import cached_property
from typing import Annotated, Any, TypedDict

from bench.features.cases import Cases, FlottaCases, expect, length

USUAL_TURNS = 20
KEPT_MESSAGES = 10
CHECKPOINTS_PER_TURN = 3


def _append(messages: list[str], added: list[str]) -> list[str]:
    return (messages + added)[-KEPT_MESSAGES:]


class Chat(TypedDict):
    messages: Annotated[list[str], _append]


class Checkpoints(Cases, ABC):
    @abstractmethod
    def new_saver(self) -> Any: ...

    @cached_property
    def _graph(self) -> Any:
        from langgraph.graph import StateGraph

        def reply(state: Chat) -> Chat:
            return {"messages": [text]}

        text = self.inputs.value().hex()
        graph = StateGraph(Chat).add_node(reply).set_entry_point("reply").compile(self.new_saver())
        graph.invoke({"messages": ["warm-up"]}, {"configurable": {"thread_id": "warm-up"}})
        return graph

    def _talk(self, graph: Any, turns: int) -> dict[str, Any]:
        config = {"configurable": {"thread_id": uuid.uuid4().hex}}
        for number in range(turns):
            graph.invoke({"messages": [f"question {number}"]}, config)
        return config

    def time_chat(self) -> None:
        graph = self._graph
        turns = self.inputs.size(USUAL_TURNS)
        with self.timed(turns, "turns"):
            config = self._talk(graph, turns)
        expect(graph.get_state(config).values["messages"][-2], f"question {turns - 1}")

    def time_history(self) -> None:
        turns = self.inputs.size(USUAL_TURNS)
        config = self._talk(self._graph, turns)
        with self.timed(turns * CHECKPOINTS_PER_TURN, "checkpoints"):
            count = length(self._graph.checkpointer.list(config))
        expect(count, turns * CHECKPOINTS_PER_TURN)


class OnFlotta(Checkpoints, FlottaCases):
    def new_saver(self) -> Any:
        from flotta.contrib.langgraph import Saver

        return Saver(self.url(self.new_table("checkpoints", tags=True).name))


class OnSqlite(Checkpoints):
    def new_saver(self) -> Any:
        from langgraph.checkpoint.sqlite import SqliteSaver

        return self.resources.enter_context(SqliteSaver.from_conn_string(str(self.folder / "checkpoints.db")))


SYSTEMS: dict[str, type[Cases]] = {"flotta": OnFlotta, "SQLite": OnSqlite}
