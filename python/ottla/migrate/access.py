"""Copies ACLs and quotas, and lists what cannot be copied.

The target keeps a note for each entry that a migration creates. It is written first, and only such entries are removed.
"""

from __future__ import annotations

import json
from collections.abc import Awaitable, Callable, Collection, Mapping
from contextlib import suppress
from typing import Any, Final

from ottla.client import Acl, AclPermission, Admin, ResourceType
from ottla.console.formatting import counted
from ottla.errors import ErrorCode, KafkaError
from ottla.migrate.plan import Report, some_of
from ottla.migrate.requests import Mirrors, slices

ACL: Final = "acl/"
QUOTA: Final = "quota/"


def _key(acl: Acl) -> str:
    fields = acl.resource, acl.pattern, acl.name, acl.principal, acl.host, acl.operation, acl.permission
    return ACL + json.dumps(fields)


async def _quotas(admin: Admin) -> dict[str, float]:
    return {
        QUOTA + json.dumps([dict(entity), name], sort_keys=True): value
        for entity, values in (await admin.access.quotas()).items()
        for name, value in values.items()
    }


class Access:
    """The ACLs and quotas of a migration."""

    def __init__(self, source: Admin, target: Admin, mirrors: Mirrors, report: Report, *, is_dry: bool) -> None:
        self._source, self._target, self._mirrors, self._report, self._is_dry = source, target, mirrors, report, is_dry
        self.counts = {"acls": 0, "quotas": 0}
        """The source's entries."""

    async def sync(self) -> None:
        """Copy both, and report the errors."""
        for subject, step in (("quotas", self._sync_quotas), ("ACLs", self._sync_acls)):
            try:
                await step(
                    {note.key: note.value or "" for note in (await self._mirrors.describe((), notes=True)).notes}
                )
                self._report.succeed(subject)
            except KafkaError as error:
                self._report.fail(subject, error)

    async def _sync_acls(self, notes: Mapping[str, str]) -> None:
        try:
            wanted = {_key(acl): acl for acl in await self._source.access.acls()}
        except KafkaError as error:
            if error.code is not ErrorCode.SECURITY_DISABLED:
                raise KafkaError(error.code, f"the source: {error}") from error
            self._report.notice("the source has no authorizer, and so no ACLs")
            return
        self.counts["acls"], own = len(wanted), {key for key in notes if key.startswith(ACL)}
        if not wanted and not own:
            return
        try:
            there = {_key(acl): acl for acl in await self._target.access.acls()}
        except KafkaError as error:
            advice = ". Set authorizer.class.name there" if error.code is ErrorCode.SECURITY_DISABLED else ""
            raise KafkaError(error.code, f"the target: {error}{advice}") from error
        if self._is_dry:
            return
        new, gone = wanted.keys() - there.keys(), own - wanted.keys()
        await self._mirrors.store(notes=dict.fromkeys(new - own, ""))
        # In this order, the target never allows what both the old and the new set deny.
        steps: list[tuple[Callable[[Any], Awaitable[object]], Collection[str], AclPermission]] = [
            (self._target.access.create_acls, new, AclPermission.DENY),
            (self._target.access.delete_acls, gone & there.keys(), AclPermission.ALLOW),
            (self._target.access.create_acls, new, AclPermission.ALLOW),
            (self._target.access.delete_acls, gone & there.keys(), AclPermission.DENY),
        ]
        acls = there | wanted
        for change, keys, permission in steps:
            for some in slices([acls[key] for key in sorted(keys) if acls[key].permission is permission]):
                await change(some)
        await self._mirrors.store(notes=dict.fromkeys(gone))

    async def _sync_quotas(self, notes: Mapping[str, str]) -> None:
        wanted, there = await _quotas(self._source), await _quotas(self._target)
        self.counts["quotas"] = len(wanted)
        for key in sorted(wanted.keys() | {key for key in notes if key.startswith(QUOTA)}):
            entity, name = json.loads(key.removeprefix(QUOTA))
            value, current = wanted.get(key), there.get(key)
            is_own = current is None or current in json.loads(notes.get(key, "[]"))
            if value is not None and value != current and not is_own:
                self._report.omit(f"the quota {name}={value:g} of {entity}, since the target has its own, {current:g}")
            if self._is_dry:
                continue
            if value != current and is_own:
                # A crash may leave either value.
                await self._mirrors.store(notes={key: json.dumps([current, value])})
                await self._target.access.set_quotas(entity, {name: value})
            if value is None or (value != current and is_own):
                await self._mirrors.store(notes={key: None if value is None else json.dumps([value])})


async def list_omissions(source: Admin, report: Report, *, with_acls: bool) -> None:
    """Report what the source has and a migration leaves behind, as far as its login may see that."""
    try:
        if users := await source.access.users():
            report.omit(f"the passwords of the SCRAM users {some_of(users)}. Set them with `ottla users`")
    except KafkaError as error:
        report.omit(f"passwords. The source does not list its SCRAM users: {error}")
    with suppress(KafkaError):
        if tokens := await source.tokens.describe():
            report.omit(f"{counted(len(tokens), 'delegation token')}. Create new ones")
    for name, read in () if with_acls else (("ACL", source.access.acls), ("quota", source.access.quotas)):
        with suppress(KafkaError):
            if found := await read():
                report.omit(f"{counted(len(found), name)}. --acls copies ACLs and quotas")
    with suppress(KafkaError):
        entries = await source.configs.describe(ResourceType.BROKER, "")
        # A controller sets min.insync.replicas=1 by itself.
        if names := [entry.name for entry in entries if (entry.name, entry.value) != ("min.insync.replicas", "1")]:
            report.omit(f"the brokers' settings, such as {some_of(names)}")
    with suppress(KafkaError):
        if ids := [each.transactional_id for each in await source.transactions.list_transactions()]:
            report.omit(f"the state of the transactional ids {some_of(ids)}. Restart their producers for the target")
