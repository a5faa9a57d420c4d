"""Changes of ACLs and passwords, and which are refused."""

import pytest

from controller.plan.access import (
    ScramChange,
    alter_acls,
    alter_scram,
)
from controller.plan.view import View
from klamm.common.errors import ApiError, ErrorCode
from klamm.common.ids import Epoch, Offset, OffsetAndEpoch
from klamm.common.persistent_map import Map
from klamm.metadata.access import (
    AccessControlEntry,
    AclFilter,
    AclOperation,
    AclResourceType,
    PatternType,
    Permission,
    ScramCredential,
    ScramMechanism,
)
from klamm.metadata.image import MetadataImage
from klamm.metadata.records import MetadataRecord, UserScramCredentialRecord

EMPTY = View(MetadataImage(features=Map({"metadata.version": 24})))
READ = AccessControlEntry(
    resource_type=AclResourceType.TOPIC,
    resource_name="shop",
    pattern_type=PatternType.PREFIXED,
    principal="User:alice",
    host="*",
    operation=AclOperation.READ,
    permission=Permission.ALLOW,
)
ALL = READ._replace(resource_name="*", pattern_type=PatternType.LITERAL)
ONE = READ._replace(resource_name="shop-1", pattern_type=PatternType.LITERAL, host="::1")
GROUP = READ._replace(resource_type=AclResourceType.GROUP, principal="User:bob")


def after(view: View, records: tuple[MetadataRecord, ...]) -> View:
    end = view.image.provenance.offset + len(records)
    return view.replay(records, OffsetAndEpoch(Epoch(1), Offset(end)))


def test_existing_acls_are_not_written_again() -> None:
    records, (added, _) = alter_acls(EMPTY, [READ, ONE, READ], [])
    assert [result.error for result in added] == [0, 0, 0]
    assert len(records) == 2
    view = after(EMPTY, records)
    assert set(view.image.acls) == {READ, ONE}
    assert alter_acls(view, [ONE], []).records == ()


@pytest.mark.parametrize(
    ("which", "found"),
    [
        (AclFilter(), {READ, ALL, ONE, GROUP}),
        (AclFilter(resource_type=AclResourceType.GROUP), {GROUP}),
        (AclFilter(principal="User:bob"), {GROUP}),
        (AclFilter(host="::1"), {ONE}),
        (AclFilter(operation=AclOperation.WRITE), set()),
        (AclFilter(permission=Permission.DENY), set()),
        (AclFilter(resource_name="shop"), {READ, GROUP}),
        (AclFilter(resource_name="shop", pattern_type=PatternType.LITERAL), set()),
        (AclFilter(pattern_type=PatternType.LITERAL), {ALL, ONE}),
        (
            AclFilter(AclResourceType.TOPIC, "shop-1", PatternType.MATCH),
            {READ, ALL, ONE},
        ),
        (AclFilter(AclResourceType.TOPIC, "other", PatternType.MATCH), {ALL}),
    ],
)
def test_acls_are_deleted_by_filters(which: AclFilter, found: set[AccessControlEntry]) -> None:
    view = after(EMPTY, alter_acls(EMPTY, [READ, ALL, ONE, GROUP], []).records)
    records, (_, (deleted,)) = alter_acls(view, [], [which])
    assert set(deleted.entries) == found
    assert set(after(view, records).image.acls) == {READ, ALL, ONE, GROUP} - found


@pytest.mark.parametrize(
    ("entry", "why"),
    [
        (READ._replace(pattern_type=PatternType.MATCH), "Invalid patternType MATCH"),
        (READ._replace(operation=AclOperation.ANY), "Invalid operation ANY"),
        (READ._replace(resource_type=AclResourceType.CLUSTER), "The only valid name"),
        (READ._replace(resource_name=""), "Invalid empty resource name"),
        (READ._replace(principal="alice"), "Could not parse principal from `alice`"),
        (READ._replace(host="10.0.0.0/33"), "Invalid CIDR notation '10.0.0.0/33'"),
        (READ._replace(host=""), "Host pattern cannot be null or empty"),
    ],
)
def test_invalid_acls_are_refused(entry: AccessControlEntry, why: str) -> None:
    records, ((bad, good), _) = alter_acls(EMPTY, [entry, ONE], [])
    assert bad.error is ErrorCode.INVALID_REQUEST
    assert why in bad.message
    assert good.error is ErrorCode.NONE
    assert len(records) == 1


SHA_256, SHA_512 = ScramMechanism
KEPT = ScramCredential(b"salt", b"stored", b"server", 4_096)


def test_passwords_are_set_and_removed() -> None:
    changes = [ScramChange(("ada", SHA_256), KEPT), ScramChange(("ada", SHA_512), KEPT)]
    records, (ada,) = alter_scram(EMPTY, changes)
    assert ada.error is ErrorCode.NONE
    view = after(EMPTY, records)
    assert dict(view.image.scram) == {("ada", SHA_256): KEPT, ("ada", SHA_512): KEPT}
    view = after(view, alter_scram(view, [ScramChange(("ada", SHA_256), None)]).records)
    assert list(view.image.scram) == [("ada", SHA_512)]


@pytest.mark.parametrize(
    ("changes", "error"),
    [
        ([ScramChange(("", SHA_256), KEPT)], ErrorCode.UNACCEPTABLE_CREDENTIAL),
        (
            [ScramChange(("ada", SHA_256), KEPT._replace(iterations=4_095))],
            ErrorCode.UNACCEPTABLE_CREDENTIAL,
        ),
        (
            [ScramChange(("ada", SHA_256), KEPT._replace(iterations=16_385))],
            ErrorCode.UNACCEPTABLE_CREDENTIAL,
        ),
        ([ScramChange(("ada", SHA_256), KEPT)] * 2, ErrorCode.DUPLICATE_RESOURCE),
        ([ScramChange(("ada", SHA_256), None)], ErrorCode.RESOURCE_NOT_FOUND),
    ],
)
def test_invalid_passwords_are_refused(changes: list[ScramChange], error: ErrorCode) -> None:
    other = ScramChange(("bob", SHA_256), KEPT)
    records, (refused, good) = alter_scram(EMPTY, [*changes, other])
    assert (refused.user, refused.error) == (changes[0].user[0], error)
    assert good.error is ErrorCode.NONE
    (record,) = records
    assert isinstance(record, UserScramCredentialRecord)
    assert record.user == ("bob", SHA_256)


def test_many_filters_are_compared_with_few_acls_or_refused() -> None:
    """1,000 filters and 10,000 ACLs held the active controller's event loop for many seconds."""
    acls = [READ._replace(resource_name=f"topic-{number}") for number in range(1_000)]
    view = after(EMPTY, alter_acls(EMPTY, acls, []).records)
    named = [AclFilter(resource_name=acl.resource_name) for acl in acls]
    _, (_, deleted) = alter_acls(view, [], named)
    assert [result.entries for result in deleted] == [(acl,) for acl in acls]
    with pytest.raises(ApiError, match="name a resource") as refused:
        alter_acls(view, [], [AclFilter(principal=f"User:{number}") for number in range(1_000)])
    assert refused.value.code is ErrorCode.INVALID_REQUEST


def test_overlapping_filters_count_each_match() -> None:
    """The response lists an ACL once for each filter, so it would be too large for a client."""
    acls = [READ._replace(resource_name=f"topic-{number}") for number in range(1_000)]
    view = after(EMPTY, alter_acls(EMPTY, acls, []).records)
    assert len(alter_acls(view, [], [AclFilter()] * 10).records) == 1_000
    with pytest.raises(ApiError, match="11000 matches, but the limit per request is 10000"):
        alter_acls(view, [], [AclFilter()] * 11)


def test_the_number_of_acls_is_limited(monkeypatch: pytest.MonkeyPatch) -> None:
    view = after(EMPTY, alter_acls(EMPTY, [READ, ALL], []).records)
    monkeypatch.setattr("controller.plan.access.STORED_ACLS_MAX", 3)
    records, (added, _) = alter_acls(view, [ONE, GROUP, READ], [])
    errors = [result.error for result in added]
    assert errors == [ErrorCode.NONE, ErrorCode.POLICY_VIOLATION, ErrorCode.NONE]
    view = after(view, records)
    monkeypatch.setattr("controller.plan.access.STORED_ACLS_MAX", 1)
    assert len(alter_acls(view, [], [AclFilter()]).records) == 3, "all can still be deleted"


def test_the_number_of_credentials_is_limited(monkeypatch: pytest.MonkeyPatch) -> None:
    def errors_of(view: View, **credentials: ScramCredential | None) -> tuple[View, list[str]]:
        changes = [
            ScramChange((user, ScramMechanism.SCRAM_SHA_256), credential)
            for user, credential in credentials.items()
        ]
        records, results = alter_scram(view, changes)
        return after(view, records), [result.error.name for result in results]

    password = ScramCredential(salt=b"s", stored_key=b"k", server_key=b"k", iterations=4_096)
    monkeypatch.setattr("controller.plan.access.STORED_CREDENTIALS_MAX", 2)
    view, errors = errors_of(EMPTY, alice=password, bob=password, carol=password)
    assert errors == ["NONE", "NONE", "POLICY_VIOLATION"]
    monkeypatch.setattr("controller.plan.access.STORED_CREDENTIALS_MAX", 1)
    view, errors = errors_of(view, alice=password._replace(salt=b"new"), bob=None)
    assert errors == ["NONE", "NONE"], "stored credentials can still be changed and deleted"
