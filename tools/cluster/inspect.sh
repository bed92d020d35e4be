# shellcheck shell=sh
# Prints facts about this host as KEY=VALUE lines, and then the daemon's status, if it responds.
# It changes nothing. $1 is SSH_CONNECTION.
has() { command -v "$1" >/dev/null 2>&1; }
obstacle() { echo "obstacle=$*"; }

echo "name=$(uname -n)"
echo "time=$(date +%s)"
echo "ssh=$1"
! has heddle || echo installed=yes
for tool in bash ip ss timeout unshare; do has $tool || echo "lacks=$tool"; done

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
for dir in /usr /var/lib /var/lib/heddle "${TMPDIR:-/tmp}"; do
	[ -d "$dir" ] || continue
	free=$(df -Pk "$dir" | { read -r _ && read -r _ _ _ kib _ && echo "$kib"; }) || continue
	[ "$free" -ge 131072 ] || obstacle "$dir has only $((free / 1024)) MiB free; make room for 128 MiB"
done
[ ! -e /usr/local/lib/systemd/system/heddle.service ] ||
	obstacle "a package would not replace the source build in /usr/local; switch to packages as in docs/installing.md"

# The kernel's features are tested in network namespaces that end with their commands.
if ! has unshare || ! has ip; then
	: # heddle doctor tests them after the installation
elif ! reason=$(unshare -n true 2>&1); then
	echo "unsupported=cannot create a network namespace ($reason); use a virtual machine, or allow nesting for this container"
else
	lacks() { unshare -n "$@" 2>&1 | grep -Eq 'Unknown device type|ot supported'; }
	missing() { echo "unsupported=the kernel lacks $1; install that module, or reboot if the kernel was upgraded"; }
	for kind in bridge veth vxlan; do
		! lacks ip link add name probe type $kind || missing $kind
	done
	! lacks nft add table inet probe || missing nf_tables
fi

# A firewall's rules are only searched for the ports and profiles that they mention. probe.sh observes their effect.
if has ufw && rules=$(ufw status verbose) && [ "${rules#Status: active}" != "$rules" ]; then
	echo firewall=ufw
	! echo "$rules" | grep -Eq '^Default: .*(deny|reject) .outgoing' || echo denies-outgoing=yes
	# Beside Docker's chain, heddle overrides the policy of FORWARD, but not the rule with which ufw rejects.
	for tool in iptables ip6tables; do
		! "$tool-nft" -S DOCKER-USER >/dev/null 2>&1 || grep -qs '^DEFAULT_FORWARD_POLICY=.*REJECT' /etc/default/ufw || echo "forwards=$tool"
	done
	! grep -qsi '^IPV6=no' /etc/default/ufw || echo forwards=ip6tables # ufw would refuse a rule for IPv6
	echo "$rules" | sed -nE 's/^Anywhere .*ALLOW IN +([0-9a-f][0-9a-f.:/]+|Anywhere).*/trusted=\1/p; s/^Default: allow .incoming.*/trusted=Anywhere/p'
elif has firewall-cmd && firewall-cmd -q --state; then
	echo firewall=firewalld
	rules=$(firewall-cmd --list-all-zones) || true
	firewall-cmd --get-active-zones | while read -r word links; do
		case $word in
		interfaces:) for link in $links; do echo "zone=$link $zone"; done ;;
		*:) ;;
		*) zone=$word ;;
		esac
	done
fi
echo "${rules-}" | grep -Eo 'heddle|([0-9]+[:-])?[0-9]{4,5}' | sort -u | sed 's/^/rule=/'

sed -nE 's/^[[:space:]]*((control|gossip|wireguard)-port)[[:space:]]*=[[:space:]]*([0-9]+).*/\1=\3/p' /etc/heddle/heddle.toml 2>/dev/null || true
ss -Hlntup 2>/dev/null | sed 's/^/listener=/'

# reaches_out reports whether an interface is a NIC, or is stacked on one, unlike a tunnel or Docker's bridge.
reaches_out() {
	set -- "/sys/class/net/$1"
	[ ! -e "$1/device" ] || return 0
	if [ -d "$1/bridge" ]; then
		ls -d "$1"/lower_*/device >/dev/null 2>&1 || ls -d "$1"/lower_*/lower_* >/dev/null 2>&1
		return
	fi
	[ "$(cat "$1/type")" = 1 ] && [ "$(cat "$1/iflink")" != "$(cat "$1/ifindex")" ] || [ -d "$1/bonding" ]
}

if has ip; then
	echo has-ip=yes
	ip -o address show scope global | while read -r _ link _ address rest; do
		case "$link $rest" in hd-* | *temporary* | *tentative*) continue ;; esac
		if reaches_out "$link"; then kind=nic; else kind=virtual; fi
		echo "address=${address%/*} $link $kind"
	done
	# Looking up a route sends no packet. These addresses are reserved for documentation.
	for outside in 203.0.113.1 2001:db8:ffff::1; do
		ip route get $outside 2>/dev/null | sed -n 's/.* src \([^ ]*\).*/default-source=\1/p'
	done
fi

[ ! -e /var/lib/heddle/identity.json ] || echo "identity=$(sha256sum </var/lib/heddle/identity.json)"
for file in identity.json node.db raft; do
	[ ! -e /var/lib/heddle/$file ] || echo state=/var/lib/heddle
done
heddle status --format json 2>/dev/null || true
