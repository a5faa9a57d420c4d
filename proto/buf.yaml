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
