"""Carries out the steps that are calls to a member, and turns any step's errors into an outcome. Platform-neutral."""

from collections.abc import Awaitable
from typing import assert_never

from lakebase_operator.plan.branch.bootstrap import DECLARATION_REFUSED, STATEMENT_FAILED
from lakebase_operator.plan.branch_model import (
    BranchStep,
    DeleteLog,
    FindMoment,
    FlushLayers,
    MakeBranch,
    RemoveBranch,
    SetDefaultLog,
    ShareLayers,
)
from lakebase_operator.plan.client_model import CloseBranchPorts, PausePooler, ProxyStep, ResumePooler, SetRoute
from lakebase_operator.plan.model import Answer, CreateLog, Fence, Outcome, PushShardMap, Result, SetMembership
from lakebase_operator.plan.operations.failover.step_types import Demote, Grant
from lakebase_operator.plan.operations.reshard.step_types import ChangeShardMap, ForgetShard
from lakebase_operator.plan.operations.restore.step_types import ReadRestores, SaveRestores, SetMain
from lakebase_operator.plan.operations.standby.step_types import CommitLogEnd
from lakebase_operator.plan.reports import CallProblem
from lakebase_operator.platform import CallFailed, CallRefused, VersionConflict
from lakebase_operator.platform.clients import Clients
from lakebase_operator.platform.programs import ProgramFailed
from lakebase_operator.platform.proxies import set_route
from lakebase_operator.postgres.connection import DeclarationFailed, DeclarationRefused
from lakebase_operator.postgres.declare.init_sql import StatementFailed
from lakebase_operator.postgres.declare.saved_restores import keep_restores

Call = (
    CreateLog
    | Fence
    | SetMembership
    | Grant
    | Demote
    | CommitLogEnd
    | PushShardMap
    | ChangeShardMap
    | ForgetShard
    | FlushLayers
    | BranchStep
    | ProxyStep
    | SaveRestores
    | ReadRestores
)


async def call(clients: Clients, step: Call) -> Answer:
    """Makes the call that the step describes. Raises: CallFailed, DeclarationFailed."""
    match step:
        case CreateLog(member, disk):
            client = clients.safekeeper(member)
            status = await client.status(step.identity.branch)
            if status.disk != disk:
                raise CallRefused(409, "other_disk", f"{member}: its disk is {status.disk}, not {disk}")
            await client.create_log(step)
        case Fence(member, identity, term, writer):
            return await clients.safekeeper(member).fence(identity, term, writer)
        case SetMembership(member, identity, configuration):
            await clients.safekeeper(member).set_membership(identity, configuration)
        case Grant(member, term, writer, predecessor_ended, least_end):
            await clients.compute(member).grant(term, writer, predecessor_ended, least_end)
        case Demote(member, term, cleanly):
            return await clients.compute(member).demote(term, cleanly=cleanly)
        case CommitLogEnd(member, term):
            await clients.compute(member).commit_log_end(term)
        case PushShardMap(member, version, shards):
            await clients.compute(member).replace_shards(version, shards)
        case ChangeShardMap(member):
            await clients.page_server(member).change_shard_map(step)
        case ForgetShard(member, identity, shard):
            await clients.safekeeper(member).forget_shard(identity, shard)
        case FlushLayers(member):
            await clients.page_server(member).flush_layers()
        case DeleteLog(member, identity, is_removed):
            await clients.safekeeper(member).delete_log(identity, is_removed=is_removed)
        case SetDefaultLog(member, identity):
            await clients.safekeeper(member).set_default_log(identity)
        case FindMoment(member, moment):
            return await clients.page_server(member).find_moment(moment)
        case ShareLayers(member, lsn):
            await clients.page_server(member).share(lsn)
        case MakeBranch(member):
            return await clients.page_server(member).make_branch(step)
        case RemoveBranch(member, branch):
            return await clients.page_server(member).remove_branch(branch)
        case SetMain(member):
            return await clients.page_server(member).set_main(step)
        case SetRoute():
            await set_route(clients, step)
        case CloseBranchPorts(member, branch):
            await clients.proxy(member).close_branch(branch)
        case PausePooler(member, key):
            await clients.proxy(member).pause(key)
        case ResumePooler(member):
            await clients.proxy(member).resume()
        case SaveRestores(member) | ReadRestores(member):
            return await keep_restores(clients.address_book.superuser_at(member), step)
        case _:
            assert_never(step)
    return None


async def outcome_of(work: Awaitable[Answer], *failures: type[Exception]) -> Outcome:
    """Awaits a step and turns its errors into an outcome. failures: further, platform-specific exception types to catch."""
    try:
        return Outcome(Result.DONE, answer=await work)
    except VersionConflict as error:
        return Outcome(Result.CONFLICT, message=str(error))
    except CallRefused as error:
        return Outcome(Result.REFUSED, word=error.word, message=str(error))
    except CallFailed as error:
        # The request never reached the member: there was no connection, or the TLS handshake failed.
        not_done = error.problem in (CallProblem.REFUSED, CallProblem.UNREACHABLE, CallProblem.TLS)
        return Outcome(Result.REFUSED if not_done else Result.UNKNOWN, word=error.problem.value, message=str(error))
    except DeclarationRefused as error:
        return Outcome(Result.UNKNOWN, word=DECLARATION_REFUSED, message=str(error))
    except DeclarationFailed as error:
        cause = error.__cause__
        is_mistake = isinstance(cause, StatementFailed) and cause.is_mistake
        word = STATEMENT_FAILED if is_mistake else ""
        return Outcome(Result.UNKNOWN, word=word, message=str(error))
    except (ProgramFailed, ValueError, OSError, *failures) as error:
        return Outcome(Result.UNKNOWN, message=str(error))
