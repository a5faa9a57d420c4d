version: v2
modules:
  - path: .
    excludes: [standard] # Their names are gRPC's.
lint:
  use: [STANDARD, COMMENTS]
  except:
    # Answers of quorum and metadata share one DescribeQuorumResponse on purpose: one truth, two doors.
    # (The metadata service still wraps it in its own request and response types.)
    - RPC_REQUEST_STANDARD_NAME
    - RPC_RESPONSE_STANDARD_NAME
breaking:
  use: [FILE]
  ignore_only:
    # Four fields each of AccessControlEntryRecord and AclFilter are uint32 in the baseline, and are
    # now enums with the same numbers, which are encoded alike. buf can exempt only whole files, so
    # tests/unit/klamm/metadata/test_acl_enums.py applies this rule to all their other fields.
    FIELD_SAME_TYPE: [klamm/v1/admin.proto, klamm/v1/records.proto]
