"""Stands in for the module with which kafka-python's tests start brokers. Here they run already."""


class ExternalService:
    def __init__(self, host, port):
        self.host, self.port = host, port


SpawnedService = None
