# shellcheck shell=sh
# Observes the paths from this host to other hosts. Each argument is ADDRESS,PORT/PROTOCOL,... It changes nothing, and prints:
#
#   ADDRESS route LINE_OF_IP_ROUTE_GET
#   ADDRESS ping
#   ADDRESS PORT/PROTOCOL open|refused|rejected|timeout
has() { command -v "$1" >/dev/null 2>&1; }

# try connects to a port. For UDP, it sends a datagram, and waits for an ICMP error.
# shellcheck disable=SC2016
try() {
	script='exec 3<>"/dev/$2/$0/$1" || exit; [ "$2" = tcp ] || { echo >&3 && read -r -u 3; }'
	status=0
	message=$(timeout 3 bash -c "$script" "$1" "${2%/*}" "${2#*/}" 2>&1) || status=$?
	case $status:$message in
	0:*) echo "$1 $2 open" ;;
	*refused*) echo "$1 $2 refused" ;;
	*"No route"* | *unreachable* | *denied*) echo "$1 $2 rejected" ;;
	124:* | 143:*) echo "$1 $2 timeout" ;;
	esac
}

for peer; do
	address=${peer%%,*}
	! has ip || echo "$address route $(ip route get "$address" 2>&1 | head -n 1)"
	{ ping -c 1 -W 2 "$address" >/dev/null 2>&1 && echo "$address ping"; } &
	has bash && has timeout || continue
	for port in $(echo "${peer#*,}" | tr , ' '); do
		try "$address" "$port" &
	done
done
wait
