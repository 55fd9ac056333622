"""A Kafka client that leaves the processors to the brokers.

It sends one prepared batch again and again, and parses only the headers of the batches that it fetches. Python therefore runs once
for each batch, and most of the client's time goes to the kernel's copies. Nothing is retried: any error fails the measurement.
"""
