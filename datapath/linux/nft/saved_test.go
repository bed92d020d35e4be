package nft

import (
	"os"
	"os/exec"
	"path/filepath"
	"regexp"
	"slices"
	"strings"
	"testing"

	"golang.org/x/sys/unix"

	"github.com/heddle-net/heddle/datapath"
	"github.com/heddle-net/heddle/datapath/linux/netlink"
	"github.com/heddle-net/heddle/datapath/linux/netns"
	"github.com/heddle-net/heddle/internal/testenv"
)

// currentNft is from tools/install-docker.sh.
const currentNft = "/opt/heddle-nft/nft"

// run runs a command that must not complain: nft leaves out what it cannot list, and still succeeds.
func (n testNamespace) run(input string, command ...string) string {
	n.t.Helper()
	var stdout, stderr strings.Builder
	cmd := exec.Command(command[0], command[1:]...)
	cmd.Stdin, cmd.Stdout, cmd.Stderr = strings.NewReader(input), &stdout, &stderr
	if err := netns.Do(n.ns, cmd.Run); err != nil || strings.Contains(stderr.String(), "Error") {
		n.t.Fatalf("%v: %v\n%.2000s", command, err, &stderr)
	}
	return stdout.String()
}

func (n testNamespace) addSampleLinks() {
	n.run("", "ip", "link", "add", sampleLink, "type", "veth", "peer", "name", samplePeer)
}

// originals returns the comments of all rules, and fails if one is a copy.
func (n testNamespace) originals() (comments []string) {
	n.t.Helper()
	all := netlink.Request(unix.NFNL_SUBSYS_NFTABLES<<8|unix.NFT_MSG_GETRULE, 0, netlink.Netfilter(unix.NFPROTO_UNSPEC, 0))
	mustDo(n.t, n.Dump(all, func() { comments = nil }, func(b []byte) {
		rule := b[netlink.NetfilterSize:]
		if !isOriginal(rule) {
			n.t.Fatalf("the rule %q is still a copy", commentOf(rule))
		}
		comments = append(comments, commentOf(rule))
	}))
	slices.Sort(comments)
	return comments
}

// What nft lists can be loaded on top of the tables and after a reboot, and heddle then replaces the copy.
//
//heddle:tier ci
func TestSavedRulesetsLoad(t *testing.T) {
	testenv.NeedTools(t, "ip", currentNft)
	for name, write := range savedSamples() {
		for version, program := range map[string]string{"system": "nft", "current": currentNft} {
			t.Run(name+"/"+version, func(t *testing.T) {
				t.Parallel()
				running, booted := newTestNamespace(t), newTestNamespace(t)
				running.addSampleLinks()
				write(running)
				want, saved := running.originals(), running.run("", program, "list", "ruleset")

				if name == "source guards" { // they are never on the host, and last as long as their links
					booted.addSampleLinks()
				}
				if name == "host" { // as after an upgrade of the distribution
					booted.run(saved, currentNft, "--check", "-f", "-")
				}
				for _, n := range []testNamespace{running, booted} {
					n.run(saved, program, "-f", "-")
					n.restart()
					write(n)
					if got := n.originals(); !slices.Equal(got, want) {
						t.Errorf("the repair left the rules\n%q\nwant\n%q", got, want)
					}
				}
			})
		}
	}
}

// A table that is added to this package needs a sample, even if it is not one of features.
func TestEveryTableHasASavedSample(t *testing.T) {
	testenv.NeedTools(t, "ip")
	var listed string
	for _, write := range savedSamples() {
		n := newTestNamespace(t)
		n.addSampleLinks()
		write(n)
		listed += n.nft("list tables")
	}

	files, err := filepath.Glob("*.go")
	mustDo(t, err)
	suffix := regexp.MustCompile(`(?:tableName|Table\.name) ?\+ ?"(-[\w-]+)"`)
	for _, file := range files {
		source, err := os.ReadFile(file)
		mustDo(t, err)
		for _, match := range suffix.FindAllStringSubmatch(string(source), -1) {
			isUnsupported := match[1] == "-timeouts" && !HasTimeoutPolicies()
			if !isUnsupported && !strings.Contains(listed, match[1]+"\n") {
				t.Errorf("no sample has the table %s of %s; add it to savedSamples", match[0], file)
			}
		}
	}
}

// heddle recognizes its rules in iptables' chain, whichever program has saved and restored them.
//
//heddle:tier ci
func TestSavedAcceptRulesLoad(t *testing.T) {
	testenv.NeedTools(t, "iptables-nft", currentNft)
	n := newTestNamespace(t)
	n.run("*filter\n:FORWARD DROP [0:0]\n:DOCKER-USER - [0:0]\nCOMMIT\n", "iptables-nft-restore")
	mustDo(t, n.setAcceptRules("hd-"))
	want := n.run("", "iptables-nft", "-S")

	viaNft := func(program string) [2]string { return [2]string{program + " list ruleset", program + " -f -"} }
	viaIptables := [2]string{"iptables-nft-save", "iptables-nft-restore"}
	for _, via := range [][2]string{viaNft("nft"), viaNft(currentNft), viaIptables, viaNft("nft"), viaIptables, viaNft(currentNft)} {
		for _, flush := range []bool{false, true} {
			saved := n.run("", strings.Fields(via[0])...)
			if flush {
				n.nft("flush ruleset")
			}
			n.run(saved, strings.Fields(via[1])...)

			mustDo(t, n.setAcceptRules("hd-"))
			if got := n.run("", "iptables-nft", "-S"); got != want {
				t.Fatalf("after %q, the rules are\n%swant\n%s", via, got, want)
			}
		}
	}
}

// A record of the forwarding that heddle has enabled is valid until the next boot, even if it is flushed.
func TestRestoredForwardingGuards(t *testing.T) {
	n := newTestNamespace(t)
	host, pools := &Tables{host: n.Conn}, bothPrefixes(1)
	egress := datapath.Egress{Uplinks: "hd-", Pool4: pools[0], Pool6: pools[1]}
	mustDo(t, host.SetEgress(egress, EgressHost{Guards: ForwardingGuards{Links: []string{"old"}}}))
	saved := n.nft("list ruleset")
	mustDo(t, host.SetEgress(egress, EgressHost{Guards: ForwardingGuards{Links: []string{"new"}}}))

	for name, tt := range map[string]struct {
		daemon   *Tables
		restored string
		want     []string
	}{
		"flushed":       {host, "", []string{"new"}},
		"while running": {host, saved, []string{"new"}},
		"while stopped": {&Tables{host: n.Conn}, saved, []string{"old"}},
		"at boot":       {&Tables{host: n.Conn}, strings.ReplaceAll(saved, currentBootSet(), bootSet+"0"), nil},
	} {
		n.run("flush ruleset\n"+tt.restored, "nft", "-f", "-")
		got, err := tt.daemon.ForwardingGuards()
		if err != nil || !slices.Equal(got.Links, tt.want) {
			t.Errorf("%s: got %v, %v, want %v", name, got.Links, err, tt.want)
		}
	}
}

func TestCopiesOfUnusedTablesAreRemoved(t *testing.T) {
	n := newTestNamespace(t)
	writeHostTables(n)
	writeBalancer(n)
	n.run("flush ruleset\n"+n.nft("list ruleset"), "nft", "-f", "-")

	mustDo(t, (&Tables{host: n.Conn}).DelEgress())
	if left := n.nft("list tables"); strings.Contains(left, floatingTable) || strings.Contains(left, balancerTable.name) {
		t.Errorf("these tables are left:\n%s", left)
	}
}

// With another version, an upgrade and a downgrade would replace every balancer, and lose packets.
func TestBalancerKeepsItsReleasedVersion(t *testing.T) {
	if got := balancerVersion(); got != "2" {
		t.Errorf("the balancer's version is %s; if its rules have the same effect as before, update releasedRules", got)
	}
}
