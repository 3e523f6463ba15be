# An image with kvfs, kv, kvcored, kvsentinel and kvproxy. docs/advanced/containers.md shows how to run it.
#
#     buildah build -t kvfs .
#
# BASE must be an image of Debian 12 or later.
ARG BASE=debian:bookworm-slim

FROM $BASE AS build
WORKDIR /src
COPY scripts/install scripts/find-compiler scripts/
RUN scripts/install build man
COPY . .
ARG CFLAGS=-O2
RUN make install DESTDIR=/staged CFLAGS="$CFLAGS"
# The names of library packages differ between releases, so look up those that the programs load. For S3, kvcored
# needs libcurl too, which kvsentinel adds to that list.
RUN objdump -p /staged/usr/local/bin/* /staged/usr/local/libexec/kvfs/kv-* | awk '$1 == "NEEDED" { print "*/" $2 }' | \
        xargs dpkg-query --search >/libraries

FROM $BASE
COPY --from=build /libraries /tmp/
RUN apt-get update && \
    DEBIAN_FRONTEND=noninteractive apt-get install -y --no-install-recommends ca-certificates fuse3 \
        $(grep -v '^diversion' /tmp/libraries | cut -d : -f 1) && \
    apt-get clean && rm -r /tmp/libraries /var/lib/apt/lists/*
COPY --from=build /staged/ /
EXPOSE 7400
CMD ["kv", "help"]
