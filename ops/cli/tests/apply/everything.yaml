# One object of each kind. The subject `shop.a` refers to a later one, whose versions have a gap and break compatibility.
prefixes: [shop., dlq.shop.]
topics:
  - name: shop.orders
    partitions: 2
    replication: 3
    config: { retention.ms: 30d }
queues:
  - group: shop.senders
    topics: [shop.mail]
    config: { share.ordering: key, share.retry.backoff.ms: 2s }
groups:
  - name: shop.readers
    config: { consumer.session.timeout.ms: 1min }
schemas:
  - context: .
    compatibility: full
  - subject: shop.a
    type: avro
    text: '{"type": "array", "items": "Size"}'
    references: [{ name: Size, subject: shop.size, version: 7 }]
  - subject: shop.size
    versions:
      - { version: 2, type: avro, text: '"int"' }
      - { version: 7, type: avro, unchecked: true, text: '{"type": "enum", "name": "Size", "symbols": ["S"]}' }
  - subject: shop.orders-value
    compatibility: backward
    default_metadata: '{"properties": {"major": 1}}'
    type: protobuf
    text: 'syntax = "proto3"; message Order { int64 id = 1; }'
users:
  - { name: shop.billing, password_env: PASSWORD_SHOP_BILLING }
acls:
  - { user: shop.billing, topic: shop.*, subject: shop.*, allow: [read, write] }
  - { user: "*", cluster: true, deny: alter, host: 192.0.2.1 }
quotas:
  - { user: shop.billing, producer_byte_rate: 1MB }
  - { default_client_id: true, consumer_byte_rate: 100MB }
