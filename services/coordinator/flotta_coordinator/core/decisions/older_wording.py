"""The sentences that are stored for a command that is not `coded`, as releases before level 24 store them.

Invariant: these words never change, because coordinators of every release must store the same rows. A decision that
only a command of a later level makes needs no sentence here.
"""

from typing import Final

STORED_SENTENCES: Final = {
    "backup-begun": "an operator began operation {operation}, the backup to {subject}",
    "cluster-founded": "the first leader founded cluster {subject}",
    "compaction-begun": (
        "an operator began operation {operation}, the compaction of {replicas:count replica}[ of {table}]"
    ),
    "coordinator-admitted": "{subject} came with an empty data directory, and takes part again as number {number}",
    "coordinator-given-up": (
        "an operator ordered it: {subject} is lost for good, so its data directory (number {number}) takes "
        "part no more, and an empty one may take its place"
    ),
    "coordinators-recovered": (
        "an operator ordered it: {subject} goes on alone, whose log ended at index {last_index}: {lost:some} "
        "{lost:is|are} lost[, and {given_up:some} {given_up:is|are} given up][; {lost_changes:count change} "
        "of the map that storage nodes have seen {lost_changes:is|are} lost]"
    ),
    "credential-created": "{by} created it",
    "credential-dropped": "{by} dropped it",
    "credential-granted": (
        "{by} ruled that it {permission}[, up to {requests_per_s} requests/s][, up to {bytes_per_s} "
        "bytes/s][, up to {keys_per_s} keys/s]"
    ),
    "credential-granted/mirror-closed": (
        "{table} is a mirror: clients without a token may not use it, as at its source"
    ),
    "credential-granted/mirror-limited": (
        "{table} is a mirror: clients without a token may only {permission} it, as at its source"
    ),
    "credential-granted/mirrored-namespace": "{table} is a mirror: clients without a token may not use it",
    "credential-granted/owner": "{subject} made namespace {namespace}, and owns it",
    "credential-granted/restored": (
        "{table} was restored: it may do with it what it could with the table that was saved"
    ),
    "credential-rotated": "{by} gave it a new token; those of before count for {keep_s} s",
    "index-created": "index {index} of {table} is being built",
    "index-dropped": "index {index} of {table} is dropped",
    "index-failed": "index {index} of {table} failed, because of {violations}",
    "index-ready": "index {index} of {table} is ready",
    "mirror-copy": "copy {copy} of {table} begins, from table {source_table} of cluster {source_cluster}",
    "mirror-created": "{table} is a mirror of table {source_table} of cluster {source_cluster}",
    "mirror-indexes": "{table} gets the indexes of its source",
    "mirror-promoted": "{table} follows its source no more, and takes writes",
    "mirror-promoted/read-only": "{table} follows its source no more, and is read-only",
    "mirror-promotion": "an operator promotes {table}, once it has all changes of its source",
    "mirror-promotion/cancelled": "an operator cancels the promotion of {table}",
    "mirror-promotion/committed": "{table} has all changes of its source, and ends to follow it",
    "mirror-promotion/unsafe": "an operator promotes {table}, with the rows that it has",
    "mirror-rejoined": (
        "{table} becomes a mirror of table {source_table} of cluster {source_cluster}: that took it over with"
        " all its changes"
    ),
    "mirror-rejoined/confirmed": (
        "{table} becomes a mirror of table {source_table} of cluster {source_cluster}: an operator gives up its rows"
    ),
    "mirror-shown": "{table} has all rows of its source: it is {name} now",
    "node-alive": "{subject} was {status} and sent a heartbeat",
    "node-alive/registered": "{subject} was {status} and was registered again",
    "node-dead": (
        "{subject} is DEAD: no heartbeat for {silent_ms} ms, the limit is {limit_ms} ms; it led {led} and "
        "held {held} shards, all keep a quorum"
    ),
    "node-dead/empty": (
        "{subject} is DEAD: no heartbeat for {silent_ms} ms, the limit is {limit_ms} ms; it held no shard"
    ),
    "node-dead/stuck": (
        "{subject} is DEAD: no heartbeat for {silent_ms} ms, the limit is {limit_ms} ms; it led {led} and "
        "held {held} shards, {stuck} of which cannot commit until more of their nodes are back"
    ),
    "node-draining": (
        "an operator drains {subject}: {leaderships:count leadership}, then {replicas:count replica} are to leave it"
    ),
    "node-joined": "{subject} said hello from {address} and is node number {number}",
    "node-joined/unseen": "{subject} had been welcomed by coordinators that are lost: it is node number {number}",
    "node-moved": "{subject} moved from {before} to {address}",
    "node-placeable": "{subject} sent its first heartbeat and may take replicas",
    "node-recalled": "{subject} was removed, but {shard} had committed a replica there: it is to be emptied",
    "node-registered": "{subject} was registered at {address}",
    "node-removed": "an operator removed {subject}, which held nothing",
    "node-status-set": "an operator set {subject} to {status}, and heartbeats decide again",
    "node-status-set/pinned": "an operator set {subject} to {status}, until the operator says otherwise",
    "node-suspect": "{subject} is SUSPECT: no heartbeat for {silent_ms} ms, the limit is {limit_ms} ms",
    "node-undrained": "an operator ended the drain of {subject}",
    "note-over": "no longer so: {note}",
    "operation-cancelled": "operation {operation}, {request}, is cancelled: {outcome}",
    "operation-done": "operation {operation}, {request}, is done: {outcome}",
    "operation-failed": "operation {operation}, {request}, has failed: {outcome}",
    "rebalance": "an operator lets {shards:count shard} placed by hand be balanced",
    "replication-factor": (
        "an operator changed the replication factor from {before} to {factor}[; only {nodes} nodes can take "
        "replicas, so shards get {nodes} until there are more]"
    ),
    "restore-begun": "an operator began operation {operation}, the restore from {subject}",
    "shard-count": (
        "an operator wants {shards} shards of {name} instead of {before}: [each divides into "
        "{split_factor}][{merge_factor} each grow together into one][, and of the {interim_shards} "
        "{interim_merge_factor} each grow together into one]"
    ),
    "shard-count/planner": (
        "{planner_reason}: [each divides into {split_factor}][{merge_factor} each grow together into one][, "
        "and of the {interim_shards} {interim_merge_factor} each grow together into one]"
    ),
    "shard-count/source-differs": (
        "the source of {name} has {shards:count shard} instead of {before}: [each divides into "
        "{split_factor}][{merge_factor} each grow together into one][, and of the {interim_shards} "
        "{interim_merge_factor} each grow together into one]"
    ),
    "shard-count/source-split": (
        "the source of {name} has split into {shards} shards: [each divides into "
        "{split_factor}][{merge_factor} each grow together into one][, and of the {interim_shards} "
        "{interim_merge_factor} each grow together into one]"
    ),
    "shard-created": "{subject} is placed on {nodes}; {leader} should lead it",
    "shard-divided": (
        "{subject} divided at epoch {epoch}: it keeps one in {factor} of its keys, the others go to {children:some}"
    ),
    "shard-leader": "{node} leads {subject} in term {term}[; before it was {previous}]",
    "shard-leader-dropped": "{node} is DEAD, so {subject} no longer waits for it to lead",
    "shard-leader-wanted": "an operator wants {node} to lead {subject}",
    "shard-leader-wanted/already": "an operator wants {node} to lead {subject}, which it does",
    "shard-members": "{subject} committed epoch {epoch} with the replicas {nodes}",
    "shard-move": "an operator moves {subject} from {sources} to {targets}",
    "shard-move-cancelled": "an operator cancelled the move of {subject}[ to {nodes}]",
    "shard-move-cancelled/hand-over": "an operator cancelled the hand-over of {subject}",
    "shard-moved": "{subject} is where it was wanted",
    "shard-pinned": "an operator wants {subject} to stay on {nodes}",
    "shard-recovered": (
        "an operator ordered it: {subject} goes on from its replica on {node} alone, whose log ends at index "
        "{last_index}: {lost:some} {lost:is|are} lost, and with {lost:it|them} every write that is not in "
        "that log, acknowledged ones included"
    ),
    "shards-divided": "every shard of {table} has divided: it has {shards} shards now",
    "shards-merge": (
        "{factor} shards each of {table} grow together into one: {before} become {shards}, and every row of "
        "those that go is copied meanwhile"
    ),
    "shards-merged": "{subject} has taken over the keys of {sources:some} at epoch {epoch}",
    "shards-sealed": (
        "{subject} has all but the newest rows of {sources:some}: they take nothing more, and it follows"
    ),
    "shards-switch": "the replicas of {table} are ready, so its shards split now",
    "table-created": (
        "[{table}: ]{shards} shards of {factor} replicas[, capped from {capped_from} because there are only "
        "{factor} nodes], round robin over {nodes}"
    ),
    "table-created/machines": (
        "[{table}: ]{shards} shards of {factor} replicas[, capped from {capped_from} because there are only "
        "{factor} nodes], spread over the machines of {nodes}"
    ),
    "table-created/zones": (
        "[{table}: ]{shards} shards of {factor} replicas[, capped from {capped_from} because there are only "
        "{factor} nodes], spread over the zones {zones}, on {nodes}"
    ),
    "table-dropped": "an operator drops {table}: {shards:count shard} will be sealed",
    "table-dropped/abandoned": "an operator abandoned the restore of {table}: {shards:count shard} will be sealed",
    "table-dropped/replaced": "another table is to take the place of {table}: {shards:count shard} will be sealed",
    "table-dropped/restored": "{table} is being restored: {shards:count shard} will be sealed",
    "table-dropped/source": "the source of {table} was dropped: {shards:count shard} will be sealed",
    "table-dropped/unstaged": "nobody fills {table} any more: {shards:count shard} will be sealed",
    "table-emptied": "an operator abandoned the restore of default, which is empty now",
    "table-gone": "every shard of {table} is sealed: its name is free",
    "table-gone/replaced": "every shard of {table} is sealed: {successor} has its name now",
    "table-held": "operation {operation} is to find out if default is unwritten",
    "table-lost": "{shards:some} of {table} permanently lost quorum, and an operator drops the table",
    "table-options": "an operator rules that {options}",
    "table-options/taken-over": "cluster {cluster} takes {table} over, so {options}",
    "table-replaced": "{table} has its rows: it is {name} now",
    "table-restored": "{table} has all rows, and takes writes",
    "table-sealed": "{successor} is to take the place of {table}, which is sealed",
}
