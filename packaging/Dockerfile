# docker build -t posthouse -f packaging/Dockerfile .
FROM rust:1-slim AS build
WORKDIR /source
COPY . .
RUN cargo build --profile dist --locked

FROM debian:stable-slim
RUN apt-get update && apt-get install --yes --no-install-recommends ca-certificates && rm -r /var/lib/apt/lists/*
RUN groupadd --gid 10001 posthouse && useradd --no-create-home --uid 10001 --gid 10001 posthouse \
  && install --directory --owner posthouse --group posthouse --mode 700 /var/lib/posthouse \
  && install --directory --owner posthouse --group posthouse /etc/rabbitmq \
  && for name in ctl -diagnostics -plugins -queues -server -streams -upgrade; do \
    ln -s posthouse "/usr/local/bin/rabbitmq$name"; done
COPY --from=build /source/target/dist/posthouse /usr/local/bin/
USER posthouse
VOLUME /var/lib/posthouse
ENV POSTHOUSE__SERVER__DATA_DIR=/var/lib/posthouse \
  POSTHOUSE__SERVER__LISTEN_EVERYWHERE=true \
  POSTHOUSE__SERVER__RABBITMQ_VARIABLES=true
EXPOSE 1883 5672 15672 15692 25672
HEALTHCHECK --interval=10s --timeout=5s --start-period=5m CMD ["posthouse", "ctl", "check_running"]
ENTRYPOINT ["posthouse"]
