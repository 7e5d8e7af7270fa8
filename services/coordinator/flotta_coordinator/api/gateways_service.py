"""`flotta.cluster.v1.Gateways`: which gateways and admin services the leading coordinator has seen recently, and
which have fallen silent. The leader also keeps the console's unused sign-in codes and ended sessions.
Every coordinator keeps what processes report about their starts, exits and limits."""

from __future__ import annotations

from collections.abc import Sequence
from urllib.parse import unquote

from flotta_cluster.error_info import ErrorInfo, ErrorReason
from flotta_cluster.errors import InvalidArgument, PreconditionFailed
from flotta_cluster.features import Feature, below_floor_message, is_below_floor
from flotta_proto.flotta import gateways_pb2 as pb
from flotta_proto.flotta import gateways_pb2_grpc
from flotta_proto.kvdb.coordinator_pb2 import NodeNotice
from flotta_runtime.notice_limits import NOTICE_CHARS_MAX, NOTICES_MAX
from flotta_runtime.security import ended_sessions
from flotta_runtime.security.loopback import host_of
from google.protobuf.message import Message

from flotta_coordinator import wire
from flotta_coordinator.core.archives.archive_writers import without_writer
from flotta_coordinator.core.checks import TABLES_MAX
from flotta_coordinator.core.commands.access_commands import SetSignOuts
from flotta_coordinator.core.commands.archive_commands import EndArchives
from flotta_coordinator.core.health.broken_links import LinkEnd
from flotta_coordinator.core.health.known_gateways import HEARD_MS, KnownGateways, T
from flotta_coordinator.core.machines.inventory import retired_hosts
from flotta_coordinator.core.state import SignOut, SignOuts
from flotta_coordinator.member import Context, MemberService, at_leader, reply_of, require_text

SETTING_TEXTS_MAX = 200
SETTING_CHARS_MAX = 8_000
TEXT_CHARS_MAX = 1_000
_ADMIN_TEXTS = ("admin_id", "address", "release", "archive", "keyring_version")


class GatewaysService(MemberService, gateways_pb2_grpc.GatewaysServicer):
    """The gRPC service by which gateways and admin services announce themselves, and processes send reports."""

    @at_leader(check=lambda request: _check_gateway(request.gateway))
    async def Announce(self, request: pb.AnnounceRequest, context: Context) -> pb.GatewayList:
        gateway = request.gateway
        session = self._member.leadership.require()
        self._take(session.gateways, gateway.gateway_id, gateway, leaving=request.leaving)
        source = LinkEnd(f"gateway {gateway.address}", gateway.address)
        session.links.report(source, request.unreachable, self._member.clock.monotonic_ms(), request.connect_failures)
        return self._there()

    @at_leader()
    async def Leave(self, request: pb.LeaveRequest, context: Context) -> pb.LeaveResponse:
        self._member.leadership.require().gateways.bye(request.gateway_id)
        return pb.LeaveResponse()

    @at_leader(check=lambda request: _check(request.admin, *_ADMIN_TEXTS))
    async def AnnounceAdmin(self, request: pb.AnnounceAdminRequest, context: Context) -> pb.AnnounceAdminResponse:
        admin = request.admin
        _check_notices("advice", admin.advice)
        self._take(self._member.leadership.require().admins, admin.admin_id, admin, leaving=request.leaving)
        return pb.AnnounceAdminResponse()

    async def ReportProcess(self, request: pb.ProcessReport, context: Context) -> pb.ReportProcessResponse:
        _check(request, "name", "role", "instance", "run_id", "error", "memory_limits")
        _check_notices("advice", request.advice)
        _check_settings(request)
        if request.stage not in pb.ProcessReport.Stage.values():
            raise InvalidArgument(f"stage must be one of {', '.join(pb.ProcessReport.Stage.keys())}")
        request.DiscardUnknownFields()
        _, _, origin = context.peer().rpartition(":")[0].partition(":")  # of ipv4:HOST:PORT
        self._member.runs.take(request, unquote(origin).strip("[]"), self._member.clock.monotonic_ms())
        roster = self._member.coordinators.roster
        return pb.ReportProcessResponse(coordinators=[peer.address for peer in roster.everyone if roster.version])

    @at_leader()
    async def EndArchives(self, request: pb.EndArchivesRequest, context: Context) -> pb.EndArchivesResponse:
        session = await self._member.ready_session()
        expected = (await self._member.fresh(context)).archives
        admins = session.admins.running(self._member.clock.monotonic_ms())
        places = without_writer(expected, admins)
        if places:  # never while a coordinator does not know the command
            reply_of(await self._member.pipeline.submit(EndArchives(places)))
        elif writers := [admin.address for admin in admins if admin.archive]:
            raise PreconditionFailed(
                f"admin service {min(writers)} is still archiving: restart it without its `archive` setting first",
                ErrorInfo(ErrorReason.OPERATION_RUNNING),
            )
        return pb.EndArchivesResponse(places=places)

    @at_leader(check=lambda request: _check_texts(request, "code_id"))
    async def AddConsoleCode(self, request: pb.ConsoleCode, context: Context) -> pb.AddConsoleCodeResponse:
        self._member.leadership.require().console_codes.add(request.code_id)
        return pb.AddConsoleCodeResponse()

    @at_leader()
    async def RedeemConsoleCode(self, request: pb.ConsoleCode, context: Context) -> pb.RedeemConsoleCodeResponse:
        redeemed = self._member.leadership.require().console_codes.redeem(request.code_id)
        return pb.RedeemConsoleCodeResponse(redeemed=redeemed)

    @at_leader(check=lambda request: _check_ended_sessions(request))
    async def MergeEndedSessions(self, request: pb.EndedSessions, context: Context) -> pb.EndedSessions:
        member = self._member
        session = await member.ready_session()
        logged = _ended_sessions((await member.fresh(context)).sign_outs)
        merged = ended_sessions.merge(logged, session.ended_sessions, request)
        session.ended_sessions = merged  # before the entry is queued, so that each entry includes the earlier ones
        if merged != logged and member.level() >= Feature.STORED_SIGN_OUTS.level:
            reply_of(await member.pipeline.submit(SetSignOuts(_sign_outs(merged))))
        return merged

    @at_leader(reads=True)
    async def List(self, request: pb.ListGatewaysRequest, context: Context) -> pb.GatewayList:
        answer = self._there()
        for gateway in answer.gateways:
            gateway.ClearField("mirror_source")  # only gateways need it
        for admin in answer.admins:
            admin.ClearField("archive")  # likewise
        led_ms = self._member.clock.monotonic_ms() - self._member.leadership.require().began_ms
        answer.incomplete = led_ms < HEARD_MS
        return answer

    def _take(self, known: KnownGateways[T], process_id: str, info: T, *, leaving: bool) -> None:
        if leaving:
            known.bye(process_id)
        elif is_below_floor(info.release):
            raise PreconditionFailed(below_floor_message(info.address), ErrorInfo(ErrorReason.UPGRADE_REQUIRED))
        else:
            info.DiscardUnknownFields()  # `_check` does not limit them
            known.hear(process_id, info, self._member.clock.monotonic_ms())

    def _there(self) -> pb.GatewayList:
        session = self._member.leadership.require()
        now_ms = self._member.clock.monotonic_ms()
        gateways = session.gateways.there(now_ms)
        admins = session.admins.there(now_ms)
        # A process that was started again has another id and the same address.
        heard = {gateway.address for gateway in gateways} | {admin.address for admin in admins}
        retired = retired_hosts(self._member.machines(self._member.store.state()))
        silent = [
            (gateway.address, ms)
            for gateway, ms in session.gateways.silent(now_ms)
            if host_of(gateway.address) not in retired
        ]
        silent_admins = {
            admin.address for admin, _ in session.admins.silent(now_ms) if host_of(admin.address) not in retired
        }
        # Silent gateways matter only because they may accept credentials that were dropped since.
        matters = bool(self._member.store.state().credentials)
        return pb.GatewayList(
            # `Mirrors/List` returns the mirrors, and only the leader needs the roster's version.
            gateways=[wire.message_of(pb.Gateway, gateway, mirrors=(), roster_version=None) for gateway in gateways],
            admins=admins,
            silent=[
                pb.SilentGateway(address=address, silent_ms=ms)
                for address, ms in silent
                if matters and address not in heard
            ],
            silent_addresses=sorted(({address for address, _ in silent} | silent_admins) - heard),
        )


def _ended_sessions(stored: SignOuts) -> pb.EndedSessions:
    return pb.EndedSessions(
        started_ms={session.session_id: session.started_ms for session in stored.sessions},
        ended_until_ms=stored.ended_until_ms,
        complete_from_ms=stored.complete_from_ms,
    )


def _sign_outs(record: pb.EndedSessions) -> SignOuts:
    sessions = tuple(SignOut(session_id, ms) for session_id, ms in sorted(record.started_ms.items()))
    return SignOuts(sessions, record.ended_until_ms, record.complete_from_ms)


def _check_ended_sessions(record: pb.EndedSessions) -> None:
    if any(len(session_id) > ended_sessions.SESSION_ID_CHARS for session_id in record.started_ms):
        raise InvalidArgument(f"started_ms must have ids of at most {ended_sessions.SESSION_ID_CHARS} characters")


def _check_gateway(said: pb.Gateway) -> None:
    _check(said, "gateway_id", "address", "regatta_url", "release", "mirror_source")
    if len(said.mirrors) > TABLES_MAX:
        raise InvalidArgument(f"mirrors must be at most {TABLES_MAX}, not {len(said.mirrors)}")
    for mirror in said.mirrors:
        if any(len(text) > TEXT_CHARS_MAX for _, text in mirror.ListFields() if isinstance(text, str)):
            raise InvalidArgument(f"mirrors must have texts of at most {TEXT_CHARS_MAX} characters")


def _check_texts(said: Message, identity: str, *texts: str) -> None:
    """The message is kept in memory, so its size is limited."""
    require_text(identity, getattr(said, identity))
    for field in (identity, *texts):
        if len(getattr(said, field)) > TEXT_CHARS_MAX:
            raise InvalidArgument(f"{field} must be at most {TEXT_CHARS_MAX} characters")


def _check(said: pb.Gateway | pb.AdminService | pb.ProcessReport, identity: str, *texts: str) -> None:
    _check_texts(said, identity, *texts)
    _check_notices("notices", said.notices)


def _check_settings(report: pb.ProcessReport) -> None:
    texts = [*report.setting_digests, *report.setting_digests.values(), *report.setting_risks]
    if len(texts) > SETTING_TEXTS_MAX or sum(map(len, texts)) > SETTING_CHARS_MAX:
        raise InvalidArgument(
            f"setting_digests and setting_risks may have at most {SETTING_TEXTS_MAX} strings and "
            f"{SETTING_CHARS_MAX} characters in all"
        )


def _check_notices(field: str, notices: Sequence[NodeNotice]) -> None:
    if len(notices) > NOTICES_MAX or any(len(notice.kind + notice.text) > NOTICE_CHARS_MAX for notice in notices):
        raise InvalidArgument(f"{field} must be at most {NOTICES_MAX}, of at most {NOTICE_CHARS_MAX} characters")
