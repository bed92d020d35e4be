//go:build linux

package oracle

import (
	"context"
	"os"
	"regexp"
	"strings"

	"github.com/heddle-net/heddle/e2e/lab"
)

// inventory is a script that lists everything heddle could leave behind on a host, one item per
// line, in sections that start with "=KIND". It covers links, addresses, permanent neighbours,
// routes and rules, nftables, sysctls, named and open namespaces, files, sockets and processes. It
// starts few processes because it runs on every host of every scenario. It skips wireguard-go's
// socket directory, which is shared, and Docker's, where the daemon has a socket while it runs.
//
// A host inherits the machine's mounts and sees its /etc, which other programs change. The script
// therefore lists only the mounts made after the host's own /run, and the host's own layer of /etc.
const inventory = `
echo =link; printf 'link\naddr\nneigh show nud permanent\n' | ip -o -batch -
echo =route; for family in -4 -6; do printf 'route show table all\nrule\n' | ip $family -batch -; done
echo =nft; nft list ruleset
echo =setting; grep -rs . /proc/sys/net/ipv4/conf /proc/sys/net/ipv6/conf /proc/sys/net/ipv4/ip_forward /proc/sys/net/bridge /proc/sys/net/netfilter/nf_conntrack_acct
echo =mount; awk '$2 == "/run" { own = "" } /^nsfs \/run\// { own = own $0 "\n" } END { printf "%s", own }' /proc/mounts
echo =file; find /sys/fs/bpf /run /var/lib/heddle /proc/[0-9]*/fd -xdev ! -path '/proc/*' ! -path '/run/lab*' ! -path /run/wireguard ! -path '/run/docker*' -print \
	-o -lname 'net:*' -printf 'a namespace held open\n' 2>/dev/null
find /run/lab/etc/upper -mindepth 1 -type c -printf 'deleted /etc/%P\n' -o -printf '/etc/%P\n'
echo =socket; ss -Hlntu
echo =process; sed -sn ':a; $!{N; ba}; s/[\x00\n]/ /g; p' /proc/[0-9]*/cmdline 2>/dev/null || true # some end meanwhile
`

var (
	// volatile matches the parts of a line that change over time: interface indexes, lifetimes,
	// counters and queue lengths.
	volatile = regexp.MustCompile(
		`^\d+: |valid_lft.*|expires \S*|packets \d+ bytes \d+|(UNCONN|LISTEN) +\d+ +\d+`,
	)

	// ignored matches lines that are not leftovers: eth0's link-local addresses, which appear a
	// second after it, the inventory's own processes, the daemon, which may have been replaced by
	// another build, and the backup and audit log of its store, which older builds do not keep.
	ignored = regexp.MustCompile(
		`/node\.db\.(copy|audit)(\.new)?$|` +
			` fe80:.*scope link|f[ef][80]0::.* dev eth0| sh -c| sed |lab-init|/heddle daemon`,
	)
)

// Inventory returns the items on a host, each with its count.
func Inventory(ctx context.Context, h *lab.Host) (map[string]int, error) {
	out, err := h.Output(ctx, "sh", "-c", inventory)
	have, kind := map[string]int{}, ""
	for line := range strings.Lines(out) {
		if k, is := strings.CutPrefix(line, "="); is {
			kind = strings.TrimSpace(k)
			continue
		}
		line = kind + " " + strings.Join(strings.Fields(volatile.ReplaceAllString(line, "")), " ")
		if !ignored.MatchString(line) && !isMachineFile(line) {
			have[line]++
		}
	}
	return have, err
}

// isMachineFile reports whether an inventory line names a file or directory of the machine's /etc.
// Overlayfs copies one to the host's layer when the host writes to it.
func isMachineFile(line string) bool {
	name, ok := strings.CutPrefix(line, "file /etc/")
	if !ok {
		return false
	}
	_, err := os.Lstat("/etc/" + name)
	return err == nil
}

// heldNamespace is the inventory line for a namespace that a process has open.
const heldNamespace = "file a namespace held open"

// Leftovers returns the items that were added or removed between two inventories. Processes may
// exit, and another build may hold fewer namespaces open.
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

// OwnedByHeddle reports whether an inventory line contains a name that only heddle uses.
func OwnedByHeddle(line string) bool {
	line = strings.ReplaceAll(line, lab.Docker().Prefix, "")
	return strings.Contains(line, "heddle") || strings.Contains(line, "hd-") ||
		strings.Contains(line, heldNamespace)
}
