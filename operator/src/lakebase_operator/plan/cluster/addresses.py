"""Corrects the safekeepers' addresses in the log's configuration, as needed in a copied directory, before any writer starts.

Writers and safekeepers call the addresses in the configuration. In a copy these belong to the original, whose members reject the
copy's certificates.
"""

from lakebase_operator.api.status import Configuration, ConfigurationMember
from lakebase_operator.plan.core.draft import Draft
from lakebase_operator.plan.core.quorum import Log
from lakebase_operator.plan.model import SetMembership
from lakebase_operator.resources.site import Port, Role


def knows_addresses(draft: Draft, log: Log) -> bool:
    """Whether a majority has a configuration with the members' real addresses."""
    return log.majority(lambda report: _with_real_addresses(draft, report.configuration) == report.configuration)


def has_wrong_addresses(draft: Draft, log: Log) -> bool:
    """Whether the status or a safekeeper has addresses that differ from the members' real ones.

    A compute's first start waits while this holds: it would switch to the addresses in the log, and reach the members only in
    later attempts. While no safekeeper answers and the status has no membership, all members start together.
    """
    configurations = [acceptor.log.configuration for acceptor in log.acceptors.values()]
    if draft.stored.membership is not None:
        configurations.append(draft.stored.membership)
    return any(_with_real_addresses(draft, configuration) != configuration for configuration in configurations)


def keep_addresses(draft: Draft, log: Log) -> None:
    """Plans the next step of the correction, if one is needed and a majority answers."""
    known = draft.stored.membership
    if known is None or not log.majority_answers() or knows_addresses(draft, log):
        return
    wanted, new = _with_real_addresses(draft, known), known.new_members or ()
    if wanted == known or not log.majority(lambda report: report.configuration.generation >= known.generation):
        for acceptor in log.acceptors.values():
            if acceptor.log.configuration.generation < known.generation:
                draft.do(SetMembership(acceptor.name, draft.identity, known))
    elif 2 * sum(member.disk in log.acceptors for member in new) >= len(new):
        # Grant the old set with the right addresses, which also reverts a membership change under way. Not while the silent
        # members are a majority of the new set: they may already have left the old one.
        draft.grant(membership=Configuration(generation=known.generation + 1, members=wanted.members))
    draft.wait("safekeepers: their new addresses are being stored")
    draft.corrects_addresses = True


def _with_real_addresses(draft: Draft, configuration: Configuration) -> Configuration:
    """Returns the configuration with each member's real address."""
    names = {(grant.member, grant.disk): grant.name for grant in draft.stored.safekeepers}

    def place(member: ConfigurationMember) -> ConfigurationMember:
        name = names.get((member.member, member.disk))
        if name is None:
            return member
        address = draft.site.place(name, Role.SAFEKEEPER).address(Port.APPEND)
        return member if member.address == address else member.but(address=address)

    members, new = tuple(map(place, configuration.members)), configuration.new_members
    new_members = None if new is None else tuple(map(place, new))
    if (members, new_members) == (configuration.members, new):
        return configuration
    return configuration.but(members=members, new_members=new_members)
