"""Authentication and authorization, shared by controllers, brokers and clients.

acls          checks whether the ACLs allow an operation
tls           loads and checks TLS certificates and keys
certificates  reloads a process's certificates when their files change
jks           reads Java's JKS keystores
handshake     explains why a TLS connection to a gRPC server failed
scram         SCRAM password authentication
tokens        verifies OAUTHBEARER tokens
wording       says what looks protected but is not
subjects      spells a certificate's subject as Java does
principals    converts a certificate's subject to a user name
"""
