# Builds an image from source, with the paths, the ports and the command of etcd's image.
#
#   docker build --tag etcdd .
#
# BUILDER needs Rust and a C compiler. BASE needs a glibc that is at least as new as BUILDER's.
ARG BUILDER=rust:1-bookworm
ARG BASE=debian:bookworm-slim

FROM ${BUILDER} AS build
# `optimized` gives a faster server, and its build takes several times as long.
ARG PROFILE=release
ARG FEATURES=
# The programs show this commit. By default, Git finds it.
ARG ETCDD_COMMIT=
WORKDIR /source
COPY . .
RUN cargo build --locked --profile "$PROFILE" --features "azure,gcs,$FEATURES" \
    && cargo xtask licenses --features="$(echo "$FEATURES" | tr " " ,)" --output=/licenses \
    && mkdir /programs \
    && for program in etcdd etcdctl etcdutl; do \
        strip --strip-debug -o "/programs/$program" target/*/"$program" || exit; \
    done \
    && ln -s etcdd /programs/etcd \
    && rm -r target

FROM ${BASE}
COPY --from=build /etc/ssl/certs/ca-certificates.crt /etc/ssl/certs/
COPY --from=build /programs/ /usr/local/bin/
COPY --from=build /licenses/ /usr/share/doc/etcdd/
WORKDIR /var/etcd/
WORKDIR /var/lib/etcd/
EXPOSE 2379 2380 2380/udp
CMD ["/usr/local/bin/etcd"]
