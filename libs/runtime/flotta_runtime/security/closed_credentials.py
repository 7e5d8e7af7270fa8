"""The credentials of a gateway that other hosts can reach. There, `anonymous` has only what an operator has granted.

Until an operator has decided on its permissions, the gateway is unready, and answers every client with UNAVAILABLE.
Denying them instead would cause an outage if it is the first upgraded gateway of an open cluster: clients try another
gateway only after UNAVAILABLE.
"""

from __future__ import annotations

from typing import Final

from flotta_cluster.error_info import ErrorInfo, ErrorReason
from flotta_cluster.errors import Unavailable
from flotta_cluster.permissions import ANONYMOUS
from flotta_proto.flotta import access_pb2 as pb

from flotta_runtime.security.credentials import Credentials, KnownCredential

UNDECIDED: Final = (
    "this gateway listens beyond loopback, and the cluster does not say what clients without a token may do: give "
    "each client a token and run `flotta credential revoke anonymous --all-tables` (`flotta init` does both in a new "
    "cluster), or set allow_anonymous to let everyone use all tables"
)


class ClosedCredentials(Credentials):
    """Credentials that always check tokens, and give `anonymous` no implicit permissions."""

    is_undecided = False

    def take(self, state: pb.AccessState) -> None:
        stored = next((known for known in state.credentials if known.name == ANONYMOUS), None)
        self.is_undecided = stored is None or any(
            grant.implicit for grant in stored.grants if grant.scope == pb.ALL_TABLES
        )
        granted = [] if stored is None else [grant for grant in stored.grants if not grant.implicit]
        others = [known for known in state.credentials if known.name != ANONYMOUS]
        super().take(pb.AccessState(credentials=[*others, pb.Credential(name=ANONYMOUS, grants=granted)]))

    def holder(self, presented: str | None) -> KnownCredential:
        if self.is_undecided:
            raise Unavailable(UNDECIDED, ErrorInfo(ErrorReason.NOT_READY))
        return super().holder(presented)
