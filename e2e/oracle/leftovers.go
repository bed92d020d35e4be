//go:build linux

package oracle

import (
	"context"
	"regexp"
	"strings"

	"github.com/heddle-net/heddle/e2e/lab"
)

// inventory prints what a host has that heddle could leave behind, a line each, after one with "="
// and the kind: links, addresses and neighbours that somebody wrote, routes and rules of routing,
// tables of nft, settings, names of namespaces and those that a process holds, processes, sockets
// and files. It takes few programs, since it is asked of all hosts of all scenarios. The
// directories of wireguard-go's sockets, which others share, are left out, and Docker's, where the
// daemon has one as long as it runs.
const inventory = `
echo =link; printf 'link\naddr\nneigh show nud permanent\n' | ip -o -batch -
echo =route; for family in -4 -6; do printf 'route show table all\nrule\n' | ip $family -batch -; done
echo =nft; nft list ruleset
echo =setting; grep -rs . /proc/sys/net/ipv4/conf /proc/sys/net/ipv6/conf /proc/sys/net/ipv4/ip_forward /proc/sys/net/bridge /proc/sys/net/netfilter/nf_conntrack_acct
echo =mount; grep '^nsfs /run/' /proc/mounts # others are of programs beside the lab
echo =file; find /sys/fs/bpf /run /etc /var/lib/heddle /proc/[0-9]*/fd -xdev ! -path '/proc/*' ! -path '/run/lab*' ! -path /run/wireguard ! -path '/run/docker*' -print \
	-o -lname 'net:*' -printf 'a namespace held open\n' 2>/dev/null
echo =socket; ss -Hlntu
echo =process; sed -sn ':a; $!{N; ba}; s/[\x00\n]/ /g; p' /proc/[0-9]*/cmdline 2>/dev/null || true # some end meanwhile
`

var (
	// passing is what only time makes of a line: a link's number, the age of addresses,
	// counters, queues.
	passing = regexp.MustCompile(
		`^\d+: |valid_lft.*|expires \S*|packets \d+ bytes \d+|(UNCONN|LISTEN) +\d+ +\d+`,
	)

	// unasked are lines of the link-local addresses of eth0, which come a second after it, of
	// programs that ask, of the host's daemon, which may be of another build by then, and of the
	// copy of its store, which older builds don't keep.
	unasked = regexp.MustCompile(
		`/node\.db\.copy(\.new)?$|` +
			` fe80:.*scope link|f[ef][80]0::.* dev eth0| sh -c| sed |lab-init|/heddle daemon`,
	)
)

// Inventory is what a host has, each thing with how often.
func Inventory(ctx context.Context, h *lab.Host) (map[string]int, error) {
	out, err := h.Output(ctx, "sh", "-c", inventory)
	have, kind := map[string]int{}, ""
	for line := range strings.Lines(out) {
		if k, is := strings.CutPrefix(line, "="); is {
			kind = strings.TrimSpace(k)
			continue
		}
		line = kind + " " + strings.Join(strings.Fields(passing.ReplaceAllString(line, "")), " ")
		if !unasked.MatchString(line) {
			have[line]++
		}
	}
	return have, err
}

// heldNamespace is a line of an inventory: a process has a namespace open.
const heldNamespace = "file a namespace held open"

// Leftovers are what a host has that it did not have, and what it lacks since. Processes may go,
// and one of another build may hold fewer namespaces.
func Leftovers(before, after map[string]int) (lines []string) {
	for line, n := range after {
		if n > before[line] {
			lines = append(lines, "left: "+line)
		}
	}
	for line, n := range before {
		if n > after[line] && !strings.HasPrefix(line, "process ") && line != heldNamespace {
			lines = append(lines, "gone: "+line)
		}
	}
	return lines
}

// Marked says whether a line of an inventory has a name that only heddle gives.
func Marked(line string) bool {
	line = strings.ReplaceAll(line, lab.DockerPrefix, "")
	return strings.Contains(line, "heddle") || strings.Contains(line, "hd-") ||
		strings.Contains(line, heldNamespace)
}
