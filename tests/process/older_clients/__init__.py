"""Older releases of Kafka's clients, for clients/test_older_clients.py.

server.py               one node of Klamm or of Apache Kafka, with the same configuration
installation.py         installs a client
steps.py                the arguments and the output of the following programs
confluent_steps.py      confluent-kafka
kafka_python_steps.py   kafka-python
aiokafka_steps.py       aiokafka
sarama/                 Sarama, in Go
"""
