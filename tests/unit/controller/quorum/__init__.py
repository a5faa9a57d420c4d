"""The I/O code around the consensus code, with real gRPC connections and files."""
