"""Clients of Flotta itself. The gRPC services are:

- `flotta.kv.v1.Kv`: batches of requests, and scans; `flotta.kv.v2.Kv`: the same for any table, and single requests.
- `flotta.txn.v1`: transactions, snapshots, functions, and deletion of whole ranges.
- `flotta.tables.v1.Tables`: creating, listing and dropping tables.
- `flotta.sizes.v1.TableSizes`: their sizes and request rates.
- `flotta.indexes.v1`: their secondary indexes, and queries.
- `flotta.jobs.v1.Jobs`: enqueues of clients without an SDK.
- `flotta.queues.v1.Queues`: taking jobs from queues; `flotta.queues.v1.JobGroups`: the order of new jobs.
- `flotta.watch.v1.Watches`: the changes of a table, as they happen.
- `flotta.mirror.v1.Sources`: what gateways of other clusters need to mirror tables.
"""

from __future__ import annotations

from flotta_proto.flotta import txn_pb2_grpc as txn_grpc
from flotta_proto.flotta.job_groups_pb2_grpc import add_JobGroupsServicer_to_server
from flotta_proto.flotta.kv_pb2_grpc import add_KvServicer_to_server
from flotta_proto.flotta.kv_tables_pb2_grpc import add_KvServicer_to_server as add_TableKvServicer_to_server
from flotta_proto.flotta.queues_pb2_grpc import add_QueuesServicer_to_server
from flotta_runtime.rpc.server import service_of

from flotta_gateway.face_context import Face, FaceContext
from flotta_gateway.faces.flotta.cross_shard import CrossShardService
from flotta_gateway.faces.flotta.functions import FunctionHandlers
from flotta_gateway.faces.flotta.indexes import FlottaIndexesService, IndexQueriesService
from flotta_gateway.faces.flotta.job_groups import JobGroupHandlers
from flotta_gateway.faces.flotta.jobs import JobHandlers, JobsService
from flotta_gateway.faces.flotta.kv_handlers import KvHandlers, TableKvHandlers
from flotta_gateway.faces.flotta.named_tables import FlottaTablesService
from flotta_gateway.faces.flotta.queue_stats import QueueStatisticsService
from flotta_gateway.faces.flotta.queues import QueueHandlers
from flotta_gateway.faces.flotta.ranges import RangesService
from flotta_gateway.faces.flotta.snapshots import SnapshotsService
from flotta_gateway.faces.flotta.sources.service import SourcesService
from flotta_gateway.faces.flotta.table_sizes import TableSizesService
from flotta_gateway.faces.flotta.txns import TransactionHandlers
from flotta_gateway.faces.flotta.watches import SERVICE as WATCHES
from flotta_gateway.faces.flotta.watches import WatchesService, add_to_server


def face(gateway: FaceContext) -> Face:
    kv = KvHandlers(gateway)
    table_kv = TableKvHandlers(gateway)
    transactions = TransactionHandlers(gateway)
    functions = FunctionHandlers(gateway)
    queues = QueueHandlers(gateway)
    job_groups = JobGroupHandlers(gateway)
    cross_shard = CrossShardService(gateway)
    return Face(
        services=(
            (add_KvServicer_to_server, kv, "flotta.kv.v1.Kv"),
            (add_TableKvServicer_to_server, table_kv, "flotta.kv.v2.Kv"),
            service_of(FlottaTablesService(gateway)),
            service_of(TableSizesService(gateway)),
            service_of(QueueStatisticsService(gateway)),
            service_of(FlottaIndexesService(gateway)),
            service_of(IndexQueriesService(gateway)),
            (txn_grpc.add_TransactionsServicer_to_server, transactions, "flotta.txn.v1.Transactions"),
            service_of(cross_shard),
            service_of(JobsService(gateway, cross_shard.commits)),
            service_of(SnapshotsService(gateway)),
            service_of(RangesService(gateway)),
            (txn_grpc.add_FunctionsServicer_to_server, functions, "flotta.txn.v1.Functions"),
            (add_QueuesServicer_to_server, queues, "flotta.queues.v1.Queues"),
            (add_JobGroupsServicer_to_server, job_groups, "flotta.queues.v1.JobGroups"),
            (add_to_server, WatchesService(gateway), WATCHES),
            service_of(SourcesService(gateway)),
        ),
        native_handlers=(kv, table_kv, transactions, functions, queues, job_groups, JobHandlers(gateway)),
        stop=queues.stop,
    )
