"""The sentence of each decision, by its code. These words are never stored, so they may change freely.

`templates.py` describes the syntax.
"""

from typing import Final

SENTENCES: Final = {
    "archive-ended": "an operator ended the archive in {subject}, so it is no longer expected",
    "archive-ended/replaced": "the archive in {subject} is no longer expected, because {successor} replaces it",
    "archive-started": "admin service {writer} writes the archive in {subject}",
    "archive-stopped": "no admin service writes the archive in {subject}; the last was {writer}",
    "backup-begun": "an operator began operation {operation}, the backup to {subject}",
    "cluster-founded": "cluster {subject} was created",
    "compaction-begun": (
        "an operator began operation {operation}, the compaction of {replicas:count replica}[ of {table}]"
    ),
    "coordinator-admitted": "{subject} rejoined with an empty data directory as number {number}",
    "coordinator-given-up": (
        "by operator request: {subject} is permanently lost, so its data directory (number {number}) is no "
        "longer used, and an empty one may take its place"
    ),
    "coordinators-recovered": (
        "by operator request: {subject} continues alone; its log ended at index {last_index}: {lost:some} "
        "{lost:is|are} lost[, and {given_up:some} {given_up:is|are} marked as lost][; {lost_changes:count "
        "change} of the map that storage nodes have seen {lost_changes:is|are} lost]"
    ),
    "credential-bound": "{by} bound certificates for {identity} to it",
    "credential-created": "{by} created it",
    "credential-dropped": "{by} dropped it",
    "credential-granted": (
        "{by} set its permissions: it {permission}[, up to {requests_per_s} requests/s][, up to {bytes_per_s}"
        " bytes/s][, up to {keys_per_s} keys/s]"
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
    "credential-rotated": "{by} gave it a new token; earlier tokens stay valid for {keep_s} s",
    "credential-unbound": "{by} unbound certificates for {identity} from it",
    "index-created": "index {index} of {table} is being built",
    "index-declared": "index {index} of {table} {treatment} invalid rows",
    "index-dropped": "index {index} of {table} is dropped",
    "index-failed": "index {index} of {table} failed, because of {violations}",
    "index-ready": "index {index} of {table} is ready",
    "mirror-copy": "copy {copy} of {table} begins, from table {source_table} of cluster {source_cluster}",
    "mirror-created": "{table} is a mirror of table {source_table} of cluster {source_cluster}",
    "mirror-indexes": "{table} gets the indexes of its source",
    "mirror-promoted": "{table} no longer follows its source, and takes writes",
    "mirror-promoted/read-only": "{table} no longer follows its source, and is read-only",
    "mirror-promotion": "an operator promotes {table}, once it has all changes of its source",
    "mirror-promotion/cancelled": "an operator cancels the promotion of {table}",
    "mirror-promotion/committed": "{table} has all changes of its source, and stops following it",
    "mirror-promotion/unsafe": "an operator promotes {table}, with the rows that it has",
    "mirror-rejoined": (
        "{table} becomes a mirror of table {source_table} of cluster {source_cluster}: that took it over with"
        " all its changes"
    ),
    "mirror-rejoined/confirmed": (
        "{table} becomes a mirror of table {source_table} of cluster {source_cluster}: an operator gives up its rows"
    ),
    "mirror-resumed": "{table} follows its source again, which has all its rows",
    "mirror-shown": "{table} has all rows of its source: it is {name} now",
    "mirror-stopped": "the source of {table} may have lost rows, so only an operator can remove them",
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
        "an operator drains {subject}: {leaderships:count leadership}, then {replicas:count replica} will move off it"
    ),
    "node-joined": "{subject} joined from {address} and is node number {number}",
    "node-joined/unseen": "{subject} had been registered by coordinators that are lost: it is node number {number}",
    "node-moved": "{subject} moved from {before} to {address}",
    "node-placeable": "{subject} sent its first heartbeat and can now host replicas",
    "node-recalled": "{subject} was removed, but {shard} had committed a replica there: it is to be emptied",
    "node-registered": "{subject} was registered at {address}",
    "node-removed": "an operator removed {subject}, which held nothing",
    "node-status-set": "an operator set {subject} to {status}, and heartbeats decide again",
    "node-status-set/pinned": "an operator set {subject} to {status}, until the operator says otherwise",
    "node-suspect": "{subject} is SUSPECT: no heartbeat for {silent_ms} ms, the limit is {limit_ms} ms",
    "node-undrained": "an operator ended the drain of {subject}",
    "note-over": "resolved: {note}",
    "operation-cancelled": "operation {operation}, {request:reworded}, is cancelled: {outcome:reworded}",
    "operation-done": "operation {operation}, {request:reworded}, is done: {outcome:reworded}",
    "operation-failed": "operation {operation}, {request:reworded}, has failed: {outcome:reworded}",
    "rebalance": "an operator lets {shards:count shard} placed by hand be balanced",
    "replication-factor/all": "an operator set the replication factor of all tables to {factor}",
    "replication-factor": (
        "an operator changed the replication factor from {before} to {factor}[; only {nodes} nodes can take "
        "replicas, so shards get {nodes} until there are more]"
    ),
    "restore-begun": "an operator began operation {operation}, the restore from {subject}",
    "roster-change-begun": "the coordinators are changing to {target}",
    "roster-change-cancelled": "the change is cancelled, and the coordinators remain {members}",
    "roster-changed": "the roster of coordinators is now {members}",
    "shard-count": (
        "an operator wants {shards} shards of {name} instead of {before}: [each splits into "
        "{split_factor}][{merge_factor} each merge into one][, and then {interim_merge_factor} each of the "
        "{interim_shards} merge into one]"
    ),
    "shard-count/planner": (
        "{planner_reason}: [each splits into {split_factor}][{merge_factor} each merge into one][, and then "
        "{interim_merge_factor} each of the {interim_shards} merge into one]"
    ),
    "shard-count/source-differs": (
        "the source of {name} has {shards:count shard} instead of {before}: [each splits into "
        "{split_factor}][{merge_factor} each merge into one][, and then {interim_merge_factor} each of the "
        "{interim_shards} merge into one]"
    ),
    "shard-count/source-split": (
        "the source of {name} has split into {shards} shards: [each splits into "
        "{split_factor}][{merge_factor} each merge into one][, and then {interim_merge_factor} each of the "
        "{interim_shards} merge into one]"
    ),
    "shard-created": "{subject} is placed on {nodes}; its preferred leader is {leader}",
    "shard-divided": (
        "{subject} split at epoch {epoch}: it keeps one in {factor} of its keys, the others go to {children:some}"
    ),
    "shard-leader": "{node} leads {subject} in term {term}[; the previous leader was {previous}]",
    "shard-leader-dropped": "{node} is DEAD, so {subject} no longer waits for it to lead",
    "shard-leader-wanted": "an operator wants {node} to lead {subject}",
    "shard-leader-wanted/already": "an operator wants {node} to lead {subject}, which it does",
    "shard-members": "{subject} committed epoch {epoch} with the replicas {nodes}",
    "shard-move": "an operator moves {subject} from {sources} to {targets}",
    "shard-move-cancelled": "an operator cancelled the move of {subject}[ to {nodes}]",
    "shard-move-cancelled/hand-over": "an operator cancelled the hand-over of {subject}",
    "shard-moved": "{subject} has moved to the nodes that were chosen for it",
    "shard-pinned": "an operator wants {subject} to stay on {nodes}",
    "shard-recovered": (
        "by operator request: {subject} continues from its replica on {node} alone, whose log ends at index "
        "{last_index}: {lost:some} {lost:is|are} lost, and with {lost:it|them} every write that is not in "
        "that log, acknowledged ones included"
    ),
    "shards-divided": "every shard of {table} has split: it has {shards} shards now",
    "shards-merge": "{factor} shards each of {table} merge into one: {before} become {shards}",
    "shards-merged": "{subject} has taken over the keys of {sources:some} at epoch {epoch}",
    "shards-sealed": (
        "{subject} has all but the newest rows of {sources:some}, which refuse all keys until it has taken them over"
    ),
    "shards-switch": "the replicas of {table} are ready, so its shards split now",
    "table-created": (
        "[{table}: ]{shards:count shard} with replication factor {factor}[, capped from {capped_from} because"
        " there are only {factor} nodes], round robin over {nodes}"
    ),
    "table-created/machines": (
        "[{table}: ]{shards:count shard} with replication factor {factor}[, capped from {capped_from} because"
        " there are only {factor} nodes], spread over the machines of {nodes}"
    ),
    "table-created/zones": (
        "[{table}: ]{shards:count shard} with replication factor {factor}[, capped from {capped_from} because"
        " there are only {factor} nodes], spread over the zones {zones}, on {nodes}"
    ),
    "table-dropped": "an operator drops {table}: {shards:count shard} will be sealed",
    "table-dropped/abandoned": "an operator abandoned the restore of {table}: {shards:count shard} will be sealed",
    "table-dropped/kept": "the retention of {table} has ended: {shards:count shard} will be sealed",
    "table-dropped/replaced": "another table is to take the place of {table}: {shards:count shard} will be sealed",
    "table-dropped/restored": "{table} is being restored: {shards:count shard} will be sealed",
    "table-dropped/source": "the source of {table} was dropped: {shards:count shard} will be sealed",
    "table-dropped/unstaged": "{table} is no longer being filled: {shards:count shard} will be sealed",
    "table-emptied": "an operator abandoned the restore of default, which is empty now",
    "table-gone": "every shard of {table} is sealed: its name is free",
    "table-gone/replaced": "every shard of {table} is sealed: {successor} has its name now",
    "table-held": "operation {operation} checks if default is empty; it takes no writes",
    "table-lost": "{shards:some} of {table} permanently lost quorum, and an operator drops the table",
    "table-kept/copy": "{name} keeps the rows that copy {copy} of {table} replaces",
    "table-kept/restored": "an operator restores {table} as {name}",
    "table-kept/source": "the source of {table} was dropped, so it is set aside as {name}",
    "table-options": "an operator changed the options of the table: {options}",
    "table-options/taken-over": "cluster {cluster} takes {table} over, so {options}",
    "table-replaced": "{table} has its rows: it is {name} now",
    "table-restored": "{table} has all rows, and takes writes unless it is read-only",
    "table-sealed": "{successor} is to take the place of {table}, which is sealed",
    "upgrade-finished": "the upgrade is finished: the cluster now uses release level {level}",
}
