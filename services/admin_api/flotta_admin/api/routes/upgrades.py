"""/admin/upgrade: finish a held upgrade."""

from __future__ import annotations

from fastapi import APIRouter
from flotta_cluster.error_info import ErrorInfo, ErrorReason
from flotta_cluster.errors import PreconditionFailed
from flotta_cluster.features import Feature

from flotta_admin.api.routes import CONFLICT, COORDINATOR
from flotta_admin.context import Context
from flotta_admin.models.upgrades import FinishedUpgrade


def router(context: Context) -> APIRouter:
    routes = APIRouter(prefix="/admin", tags=["cluster"], responses={**COORDINATOR, 412: CONFLICT[412]})

    @routes.post("/upgrade/finish")
    async def finish_upgrade() -> FinishedUpgrade:
        """Finish a held upgrade. The cluster then cannot return to its previous release. Rejected while a
        coordinator or a running storage node has an older release. The request can be retried."""
        finished = await context.coordinators.finish_upgrade()
        lacks_features = any(feature.level > finished.level for feature in Feature)
        if lacks_features and finished.level == finished.previous_level:  # that leader knows of no upgrade
            raise PreconditionFailed(
                "an older release still runs on the leading coordinator: upgrade all machines first",
                ErrorInfo(ErrorReason.UPGRADE_REQUIRED),
            )
        return FinishedUpgrade(
            level=finished.level, previous_level=finished.previous_level, unconfirmed=list(finished.unconfirmed)
        )

    return routes
