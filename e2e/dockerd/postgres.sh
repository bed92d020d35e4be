# Imports the image $1, which has the PostgreSQL programs in the directory $2 with their libraries, and busybox.
set -e
bin=$2
version=$(basename "${bin%/bin}")
data=/var/lib/postgresql/data
root=$(mktemp -d /run/postgres-image.XXXXXX)
trap 'rm -rf "$root"' EXIT
chmod 755 "$root"
cd "$root"
mkdir -p bin etc ".$data"
mkdir -p -m 1777 tmp var/run/postgresql

programs="$bin/postgres $bin/initdb $bin/psql $bin/pg_isready"
cp -L --parents $programs $(ldd $programs | grep -o '/[^ ]* ' | sort -u) \
	"${bin%/bin}/lib/plpgsql.so" "${bin%/bin}/lib/dict_snowball.so" /usr/share/zoneinfo/UTC .
cp -R --parents "/usr/share/postgresql/$version" .
cp "$(command -v busybox)" bin/
chroot . /bin/busybox --install -s /bin

echo 'postgres:x:70:70::/:/bin/sh' > etc/passwd
echo 'postgres:x:70:' > etc/group
chown 70:70 ".$data"

cat > docker-entrypoint.sh <<'END'
#!/bin/sh
set -e
if [ "$1" = postgres ] && [ ! -e "$PGDATA/PG_VERSION" ]; then
	echo "${POSTGRES_PASSWORD:?}" > /tmp/password
	initdb --no-sync --wal-segsize=1 --pwfile=/tmp/password
	echo 'host all all all scram-sha-256' >> "$PGDATA/pg_hba.conf"
	printf '%s\n' "listen_addresses = '*'" 'shared_buffers = 8MB' 'fsync = off' >> "$PGDATA/postgresql.conf"
fi
exec "$@"
END
chmod +x docker-entrypoint.sh

# Docker 29 would spend seconds on compressing a plain tar.
tar -c . | pigz -0n | docker import -c 'ENTRYPOINT ["/docker-entrypoint.sh"]' -c 'CMD ["postgres"]' -c 'STOPSIGNAL SIGINT' \
	-c 'USER postgres' -c "ENV PATH=$bin:/bin PGDATA=$data TZ=UTC" - "$1"
