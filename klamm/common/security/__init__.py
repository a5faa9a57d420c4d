"""Authentication and authorization, shared by controllers, brokers and clients.

acls        decides by ACLs whether a user may do something
tls         loads and checks certificates and keys for TLS
certificates  those that a process uses, reloaded when their files change
jks         Java's key stores of type JKS
handshake   explains why a TLS connection to a gRPC server fails
scram       SCRAM: passwords that are never sent
tokens      OAUTHBEARER: tokens that an issuer has signed
principals  converts the subject of a certificate to a user name
"""
