# shellcheck shell=bash
# The commands of the cases. The test sets:
#   ENGINE, LAYOUT                   what is under test
#   HOST, HOST6, OUTSIDE, OUTSIDE6   the addresses of this host and of another one
#   OTHER_DNS                        a name server that the host does not use
#   PROBE, PROGRAMS, FILES           the probe command, and the directories of lookup.c's builds and of this file
#   SCOPE                            "group" or "case": the owner of new networks and containers
#   PATIENCE                         how many seconds to wait for a reply
# Standard input is the other host's network namespace.
set -eo pipefail
shopt -s inherit_errexit
exec 9<&0 </dev/null
cd /run/differential

engine() { "$ENGINE" "$@" 9<&-; }

# driver NETWORK prints the driver that the layout gives to a network.
driver() { if [[ $1 == blue ]]; then echo "${LAYOUT#*-}"; else echo "${LAYOUT%-*}"; fi; }
is_heddle() { [[ $(driver "$1") == heddle ]]; }
ipam() { if is_heddle "$1"; then echo heddle; else echo default; fi; }

# create NETWORK FLAG... creates a network.
create() {
	local flags=(-d "$(driver "$1")")
	[[ $ENGINE == podman ]] || flags+=(--ipam-driver "$(ipam "$1")")
	echo "$1" >>"$SCOPE.networks"
	engine network create "${flags[@]}" "${@:2}" "$1" >/dev/null
}

# net amber|blue|cyan FLAG... creates a network with the subnet 10.81.0.0/24, 10.82.0.0/24 or 10.83.0.0/24.
# dual_net adds an IPv6 subnet, and local_net selects heddle's single-host driver.
declare -A number=([amber]=81 [blue]=82 [cyan]=83)
net() { create "$1" --subnet "10.${number[$1]}.0.0/24" "${@:2}"; }
dual_net() { net "$@" --ipv6 --subnet "fd00:${number[$1]}::/64"; }
local_net() { if is_heddle "$1"; then net "$@" -o driver=bridge; else net "$@"; fi; }

# run NAME NETWORK FLAG... starts a container that answers on TCP and UDP port 80.
run() {
	echo "$1" >>"$SCOPE.containers"
	engine run -d --name "$1" ${2:+--network "$2"} --stop-signal KILL -v "$PROGRAMS:/lookup:ro" "${@:3}" busybox sleep 3000 >/dev/null || return
	started "$1"
}

# once NETWORK FLAG... busybox COMMAND... runs a command as a container's first process.
once() { engine run --rm -v "$PROGRAMS:/lookup:ro" --network "$@"; }

# started NAME must follow each start of a container.
started() {
	engine inspect -f '{{.State.Pid}}' "$1" >"$1.pid"
	name_addresses "$1"
	listen "$1" 80
	until [[ -z $(at "$1" ip -6 addr show tentative scope global) ]]; do sleep 0.1; done
}

# listen NAME PORT starts a server that ends with the container.
listen() { read -r _ < <(exec setsid nsenter -t "$(<"$1.pid")" -n -p $PROBE answer -name "$1" -port "$2" 9<&-); }

connect() { engine network connect "${@:3}" "$1" "$2" && name_addresses "$2"; }
disconnect() { engine network disconnect "$@"; }
restart() { engine restart -t 0 "$1" && started "$1"; }
remove() { engine rm -f "$@" && rm -f "${@/%/.roles}"; }
rename() { engine rename "$1" "$2" && mv "$1.pid" "$2.pid" && rm "$1.roles" && name_addresses "$2" && echo "$2" >>"$SCOPE.containers"; }

# compose FILE PROJECT ARGUMENT... runs Compose, and up FILE PROJECT FLAG... starts a project.
compose() {
	DRIVER_A=$(driver amber) IPAM_A=$(ipam amber) DRIVER_B=$(driver blue) IPAM_B=$(ipam blue) \
		engine compose --progress quiet -f "$FILES/cases/$1.yaml" -p "$2" "${@:3}"
}
up() {
	local name filter=label=com.docker.compose.project=$2
	compose "$1" "$2" up -d "${@:3}"
	engine network ls -f "$filter" --format '{{.Name}}' >>"$SCOPE.networks"
	for name in $(engine ps -f "$filter" --format '{{.Names}}' | tee -a "$SCOPE.containers"); do started "$name"; done
}

# clean removes the containers and networks of the scope.
clean() {
	local name
	[[ ! -e $SCOPE.containers ]] || remove $(sort -u "$SCOPE.containers")
	[[ ! -e $SCOPE.networks ]] || for name in $(sort -u "$SCOPE.networks"); do
		engine network rm -f "$name" || ! engine network inspect "$name"
		[[ $LAYOUT == *heddle* ]] || continue
		while heddle network inspect "$name" && ! heddle network rm "$name"; do sleep 0.1; done
	done
	rm -f "$SCOPE".*
}

# at host|outside|NAME COMMAND... runs one of the host's programs in a network namespace.
at() {
	case $1 in
	host) "${@:2}" ;;
	outside) nsenter --net=/proc/self/fd/9 "${@:2}" ;;
	*) nsenter -t "$(<"$1.pid")" -n "${@:2}" ;;
	esac
}

# inside NAME COMMAND... is a cheaper `docker exec`.
inside() { nsenter -t "$(<"$1.pid")" -n -m -u -p "${@:2}"; }

addresses() { at "$1" ip -o "${@:2}" addr show scope global | awk '{ print $4 }' | sort; }
address() { addresses "$1" | grep "^10.${number[$2]}" | cut -d/ -f1; }
address6() { addresses "$1" -6 | cut -d/ -f1; }
interfaces() { at "$1" ip -o link show type veth | awk -F '[ @]' '{ print $2 }' | sort; }
gateways() { at "$1" ip "${@:2}" route show default | awk '{ print $3 }' | sort; }
link() { inside "$1" cat "/sys/class/net/eth0/$2"; }
setting() { engine inspect -f "{{.NetworkSettings.Networks.$2}}" "$1"; }

# roles replaces addresses with their owners: web/amber is web's address in amber, and web/amber6 its IPv6 one.
roles() { sed -f <(find . -name '*.roles' -exec cat {} +) -e "s/\b$HOST\b/HOST/g; s/\b$OUTSIDE\b/OUTSIDE/g; s/\b$HOST6\b/HOST6/g; s/\b$OUTSIDE6\b/OUTSIDE6/g"; }
name_addresses() {
	addresses "$1" | awk -F/ -v name="$1" '{
		split($1, part, /[.:]/)
		split("/amber /blue /cyan", networks, " ")
		printf "s,\\b%s\\b,%s%s%s,g\n", $1, name, networks[part[2] - 80], /:/ ? "6" : ""
	}' >"$1.roles"
}

# resolve NAME QUERY... prints what the C library in a container resolves each name or address to.
resolve() {
	local query
	for query in "${@:2}"; do
		inside "$1" "/lookup/${LIBC:-glibc}" "$query" |
			sed -E 's/^[^ ]* //; s/^(Name|No address) .*/unknown/; s/^(Temporary|Try) .*/failure/' | roles | tr ' ' '\n' | sort -u | paste -sd+
	done
}
name_server() { inside "$1" awk '/^nameserver/ { print $2; exit }' /etc/resolv.conf; }
ask() { at "$1" $PROBE ask -server "$(name_server "$1")" "${@:2}" | roles; }

# reach FROM [-proto udp] ADDRESS:PORT prints who answers, and source_of the client address that the server sees.
reach() { greet By "$@"; }
source_of() { greet From "$@" | roles; }
greet() { at "$2" $PROBE greet -n 1 -timeout "${PATIENCE}s" "${@:3}" | sed -E "s/.*\"$1\":\{\"([^\"]*)\".*/\1/; t; s/.*(timeout|refused|unreachable|no route).*/unreachable/"; }
pings() { if at "$1" ping -c 1 -w "$PATIENCE" "${@:2}" >/dev/null; then echo replies; else echo unreachable; fi; }

# across FROM ADDRESS PORT COMMAND... prints who answers on a connection that was opened before the command.
across() {
	local name
	coproc at "$1" busybox nc "$2" "$3"
	exec 7<&"${COPROC[0]}" 8>&"${COPROC[1]}"
	printf x >&8
	read -r -t 30 _ <&7
	"${@:4}" >/dev/null 7<&- 8>&-
	printf x >&8
	read -r -t "$PATIENCE" name _ <&7 || true
	echo "${name:-unreachable}"
}

# refused REGEXP COMMAND... tells a refusal for the given reason from other failures.
refused() {
	if "${@:2}" >/dev/null 2>refusal; then echo accepted; elif grep -qiE "$1" refusal; then echo refused; else cat refusal; fi
}

# ttl NAME QUERY prints the TTL of a single-label name with one address, which precedes the reply's last six bytes.
ttl() {
	local query="\0\1\1\0\0\1\0\0\0\0\0\0\\$(printf %03o ${#2})$2\0\0\1\0\1"
	at "$1" bash -c "exec 3<>/dev/udp/$(name_server "$1")/53; printf '$query' >&3; dd count=1 <&3" | tail -c 10 | od -An -N4 -tu4 --endian=big
}

# host_port NAME prints the host port that was chosen for port 80. Docker does not know heddle's choice.
host_port() {
	if engine port "$1" 80 >port; then sed 's/.*://; q' port; else heddle endpoint ls | grep -w "$1" | grep -oP '\d+(?=(->|:)80\b)' | sed -n 1p; fi
}
