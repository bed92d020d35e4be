# Imports the image $1, which has the static program $2 and the HTTP client $3, and runs the command $4.
set -e
root=$(mktemp -d /run/proxy-image.XXXXXX)
trap 'rm -rf "$root"' EXIT
chmod 755 "$root"
cd "$root"
mkdir -p bin config data tmp

# Debian's static busybox would run its own wget, which verifies nothing, so the shell is dash.
programs="/bin/sh $(command -v "$3")"
cp -L --parents $programs $(ldd $programs | grep -o '/[^ ]* ' | sort -u) /etc/ssl/certs/ca-certificates.crt .

# Docker 29 would spend seconds on compressing a plain tar.
tar -c --sort=name --mtime=@1 . -C "${2%/bin/*}" "bin/${2##*/}" | pigz -0n | docker import -c "CMD $4" -c 'ENV XDG_CONFIG_HOME=/config XDG_DATA_HOME=/data' - "$1"
