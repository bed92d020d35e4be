# Imports the image $1, which has this machine's nginx with its libraries, and busybox.
set -e
root=$(mktemp -d /run/nginx-image.XXXXXX)
trap 'rm -rf "$root"' EXIT
chmod 755 "$root"
cd "$root"
mkdir -p bin etc/nginx/conf.d run tmp usr/sbin usr/share/nginx/html var/lib/nginx var/log/nginx

nginx=$(command -v nginx)
cp "$nginx" usr/sbin/
cp -L --parents $(ldd "$nginx" | grep -o '/[^ ]*') .
cp "$(command -v busybox)" bin/
chroot . /bin/busybox --install -s /bin

printf 'root:x:0:0::/:/bin/sh\nnobody:x:65534:65534::/:/bin/false\n' > etc/passwd
printf 'root:x:0:\nnogroup:x:65534:\n' > etc/group
head -c 1048576 /dev/zero > usr/share/nginx/html/large

cat > etc/nginx/nginx.conf <<'END'
events {}
http {
    access_log off;
    include conf.d/*.conf;
}
END
cat > etc/nginx/conf.d/default.conf <<'END'
server {
    listen 80 sndbuf=200k;
    root /usr/share/nginx/html;
    add_header X-Backend $hostname;
    location = / { return 200 "$hostname\n"; }
}
END
cat > docker-entrypoint.sh <<'END'
#!/bin/sh
sleep "${START_DELAY:-0}"
exec "$@"
END
chmod +x docker-entrypoint.sh

# Docker 29 would spend seconds on compressing a plain tar.
tar -c --sort=name --mtime=@1 . | pigz -0n | docker import -c 'ENTRYPOINT ["/docker-entrypoint.sh"]' -c 'CMD ["nginx", "-g", "daemon off;"]' \
	-c 'STOPSIGNAL SIGQUIT' - "$1"
