links:
  main:
    bootstrap.servers: source-0:9092
    mirror:
      - { topics: ".*-purged", follow.start.offset: true }
      - "source-.*"
