# The Streamgauge image. In the root of the repository:
#
#   docker build -f packaging/Dockerfile -t streamgauge:0.1.7 .
#
# build.sh builds only the last stage, and supplies its own `compiled` and `base`.

FROM docker.io/library/rust:1-trixie AS compiled
RUN apt-get update && apt-get install -y --no-install-recommends python3
WORKDIR /src
COPY . .
RUN packaging/notices.py >/THIRD-PARTY-NOTICES
RUN cargo build --locked --profile dist && strip -o /streamgauge target/dist/streamgauge

FROM docker.io/library/debian:trixie-slim AS base
RUN apt-get update && apt-get install -y --no-install-recommends ca-certificates \
 && rm -rf /var/lib/apt/lists/*

FROM base
COPY --from=compiled /streamgauge /usr/bin/streamgauge
COPY --from=compiled /THIRD-PARTY-NOTICES /usr/share/doc/streamgauge/
COPY LICENSE /usr/share/doc/streamgauge/copyright
COPY examples/ /usr/share/streamgauge/examples/
COPY packaging/image/ /usr/lib/streamgauge/
RUN /usr/lib/streamgauge/setup
LABEL org.opencontainers.image.title=Streamgauge org.opencontainers.image.licenses=Apache-2.0
ENV PATH=/usr/local/sbin:/usr/local/bin:/usr/sbin:/usr/bin:/sbin:/bin
ENV STREAMGAUGE_CONFIG=/etc/streamgauge/streamgauge.yaml
USER 1000:1000
WORKDIR /var/lib/streamgauge
VOLUME /var/lib/streamgauge
EXPOSE 9092 9644
# There is no ENTRYPOINT, because Testcontainers replaces only the command with its `sh -c`.
CMD ["streamgauge", "serve", "--kafka-env"]
