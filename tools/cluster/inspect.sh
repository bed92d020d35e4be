# shellcheck shell=sh
# Prints facts about this host as KEY=VALUE lines, and then the daemon's status, if it responds.
# It changes nothing. $1 is the interface to advertise, or empty.
has() { command -v "$1" >/dev/null 2>&1; }
obstacle() { echo "obstacle=$*"; }

echo "name=$(uname -n)"
echo "time=$(date +%s)"
echo "sudo=${SUDO_USER-}"

# An obstacle is a reason for which install.sh, or the package, would fail here.
platform="$(uname -sm) $(getconf LONG_BIT 2>/dev/null || echo 64)"
case $platform in
"Linux x86_64 64") echo arch=amd64 ;;
"Linux aarch64 64" | "Linux arm64 64") echo arch=arm64 ;;
*) obstacle "there is no package for $platform-bit; use 64-bit Linux on amd64 or arm64" ;;
esac
case $(uname -r) in
[0-4].* | 5.[0-9].*) obstacle "Linux $(uname -r) is too old; install 5.10 or later" ;;
esac
if has apk; then
	echo format=apk
elif has dpkg; then
	echo format=deb
elif has rpm; then
	echo format=rpm
else
	obstacle "dpkg, rpm and apk were not found; install heddle from source first"
fi
[ -d /run/systemd/system ] || has rc-service || obstacle "neither systemd nor OpenRC runs; install and start heddle yourself first"
[ -w /usr/bin ] || obstacle "/usr is read-only; install and start heddle yourself first"
for dir in /usr /var/lib "${TMPDIR:-/tmp}"; do
	free=$(df -Pk "$dir" | { read -r _ && read -r _ _ _ kib _ && echo "$kib"; }) || continue
	[ "$free" -ge 131072 ] || obstacle "$dir has only $((free / 1024)) MiB free; make room for 128 MiB"
done
[ ! -e /usr/local/lib/systemd/system/heddle.service ] ||
	obstacle "a package would not replace the source build in /usr/local; switch to packages as in docs/installing.md"

if has ufw && ufw status | grep -q '^Status: active'; then echo firewall=ufw; fi
if has firewall-cmd && firewall-cmd -q --state; then echo firewall=firewalld; fi

[ -z "$1" ] || [ -d "/sys/class/net/$1" ] || echo "missing-interface=$1"
if has ip; then
	link=${1:-$({ ip route show default && ip -6 route show default; } | grep -o 'dev [^ ]*' | head -n 1 | cut -c 5-)}
	ip -o address show dev "$link" scope global 2>/dev/null | { read -r _ _ _ address _ && echo "address=${address%/*}"; } || true
fi

for file in identity.json node.db raft; do
	[ ! -e /var/lib/heddle/$file ] || echo state=/var/lib/heddle
done
heddle status --format json 2>/dev/null || true
