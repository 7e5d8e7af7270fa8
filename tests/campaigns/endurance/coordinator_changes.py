"""Grows a cluster from three coordinators to five, and shrinks it to three again, as an operator would."""

import shutil

from tests.campaigns.endurance.call_log import LOG
from tests.harness.cluster.process_cluster import until

COORDINATORS = tuple(f"coordinator-{number}" for number in range(1, 6))


class CoordinatorChanges:
    """`kept`: processes that are never removed."""

    def __init__(self, processes, operator, kept):
        self.spares = COORDINATORS[3:]  # not in the roster, and not running
        self.finished = 0
        self.exit_messages = []  # the log lines with which removed coordinators have exited
        self._processes = processes
        self._operator = operator
        self._removable = [name for name in COORDINATORS if name not in kept]

    async def grow(self):
        LOG.info("add %s and %s", *self.spares)
        # Any of them may be a member when a process next starts.
        self._processes.environment["N_COORDINATORS"] = str(len(COORDINATORS))
        await self._processes.command("start", *self.spares)
        await self._change([f"--add={name}=127.0.0.1:{self._processes.port(name)}" for name in self.spares], spares=())

    async def shrink(self, random):
        names = random.sample(self._removable, 2)
        LOG.info("remove %s and %s", *names)
        await self._change([f"--remove={name}" for name in names], spares=names)
        await until(lambda: not any(map(self._processes.alive, names)), f"{names} exit")
        for name in names:
            last_line = self._processes.log(name).splitlines()[-1]
            assert f"{name} was removed from the coordinators" in last_line, f"{name} has exited with {last_line}"
            self.exit_messages.append(last_line)
            shutil.rmtree(self._processes.folder / "data" / name)

    async def _change(self, flags, spares):
        await self._operator.run("coordinator", "change", *flags, "--wait")
        status, roster = await self._processes.admin("GET", "/admin/coordinators")
        assert status == 200, roster
        votes = {member["node_id"]: member["votes"] for member in roster["coordinators"]}
        assert votes == {name: True for name in COORDINATORS if name not in spares}, roster
        LOG.info("the coordinators are %s", ", ".join(votes))
        self.spares = spares
        self.finished += 1
