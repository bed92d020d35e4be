// Command cluster is `make cluster`. Over SSH, it installs heddle on hosts and joins them into one
// cluster, with the commands that an operator would run. It keeps no state: each run starts from what
// the hosts report. See docs/installing.md.
package main

import (
	"encoding/json"
	"errors"
	"flag"
	"fmt"
	"io"
	"os"
	"path/filepath"
	"slices"
	"strings"
)

func main() {
	in := installer{out: os.Stdout, asRoot: runOverSSH, build: buildRelease}
	flag.BoolVar(&in.upgrade, "upgrade", false, "upgrade the members, one at a time")
	flag.StringVar(&in.advertise, "advertise", "", "the `interface` whose address each new node advertises")
	flag.Parse()

	if err := in.run(flag.Args()); err != nil {
		fmt.Fprintln(os.Stderr, "error:", err)
		os.Exit(1)
	}
}

// installer is one run of the command.
type installer struct {
	upgrade   bool
	advertise string

	out    io.Writer
	asRoot func(target, script string, stdin io.Reader) (stdout string, err error)
	build  func(architectures, formats []string) (release, error)
}

func (in installer) say(format string, args ...any) { fmt.Fprintf(in.out, format+"\n", args...) }

func (in installer) run(targets []string) error {
	p, packages, err := in.prepare(targets)
	if err != nil {
		return fmt.Errorf("%w\nNo host was changed", err)
	}

	if err := in.change(targets, p, packages); err != nil {
		return fmt.Errorf("%w\nFix that, and run the same command again to continue", err)
	}

	cli, _ := filepath.Abs("bin/heddle")
	in.say("\nThe cluster is ready. This machine's CLI is %s:\n  bin/heddle -H ssh://%s node ls", cli, p.seed.target)
	if slices.ContainsFunc(p.hosts, func(h host) bool { return h.usesSudo }) {
		in.say("The CLI does not use sudo. Log in as root, or set socket-group in each host's /etc/heddle/heddle.toml and restart heddle.")
	}
	return nil
}

// prepare does everything that changes no host.
func (in installer) prepare(targets []string) (p plan, packages release, err error) {
	if err := checkTargets(targets); err != nil {
		return p, packages, err
	}
	in.say("Checking %s", strings.Join(targets, ", "))
	if p, err = in.survey(targets); err != nil {
		return p, packages, err
	}
	if len(p.upgrades) > 0 {
		if err := in.refuseAutolock(p.seed); err != nil {
			return p, packages, err
		}
	}

	architectures, formats := p.packages()
	if len(architectures) > 0 {
		in.say("Building the packages for %s, which takes a few minutes the first time", strings.Join(architectures, " and "))
	}
	if packages, err = in.build(architectures, formats); err != nil {
		return p, packages, err
	}
	p.upgrades, err = outdated(p.upgrades, packages.version)
	return p, packages, err
}

// survey inspects the hosts and their cluster. It asks one host at a time, because ssh may prompt.
func (in installer) survey(targets []string) (plan, error) {
	hosts, errs := make([]host, len(targets)), make([]error, len(targets))
	for i, target := range targets {
		hosts[i], errs[i] = in.inspect(target)
	}
	if err := errors.Join(errs...); err != nil {
		return plan{}, err
	}

	seed, err := chooseSeed(hosts)
	if err != nil {
		return plan{}, err
	}
	var nodes []node
	if seed.Member {
		if err := in.query(seed, "heddle node ls", &nodes); err != nil {
			return plan{}, err
		}
	}
	return makePlan(hosts, seed, nodes, in.upgrade)
}

// query decodes the JSON output of a heddle command.
func (in installer) query(h host, command string, result any) error {
	out, err := in.asRoot(h.target, command+" --format json", nil)
	if err == nil {
		err = json.Unmarshal([]byte(out), result)
	}
	if err != nil {
		return fmt.Errorf("%s: `%s` failed: %w", h.target, command, err)
	}
	return nil
}

func (in installer) change(targets []string, p plan, packages release) error {
	if err := in.rollingUpgrade(p, packages); err != nil {
		return err
	}
	for _, h := range p.installs {
		if err := in.install(h, packages); err != nil {
			return err
		}
	}

	// The build can take minutes, and only a running daemon knows for sure whether it is a member.
	p, err := in.survey(targets)
	if err != nil {
		return err
	}
	if len(p.joins) > 0 {
		in.say("%s", firewallAdvice(p))
	}
	for _, j := range p.joins {
		if err := in.enter(j, p.seed); err != nil {
			return err
		}
	}
	for _, note := range p.notes {
		in.say("note: %s", note)
	}

	report, err := in.asRoot(p.seed.target, "heddle doctor --cluster", nil)
	in.say("\n%s", report)
	return err
}

// enter makes a host a member. The seed creates the cluster, and the others join it.
func (in installer) enter(j join, seed host) error {
	flags := " --if-not-exists"
	if in.advertise != "" {
		flags += " --advertise-addr=" + quote(in.advertise)
	}
	if j.target == seed.target {
		in.say("%s: creating the cluster", j.target)
		warnings, err := in.asRoot(j.target, "heddle init"+flags+" 2>&1 >/dev/null", nil) // its output has a token
		return in.relay(j.host, warnings, err)
	}

	if err := in.query(seed, "heddle status", &seed.status); err != nil {
		return err
	}
	token, err := in.asRoot(seed.target, "heddle token create "+j.role+" --uses 1 --ttl 10m --quiet", nil)
	if err != nil {
		return fmt.Errorf("%s: failed to create a join token: %w", seed.target, err)
	}
	out, err := in.asRoot(j.target, "heddle join --token-file -"+flags+" -- "+quote(seed.Addr)+" 2>&1", strings.NewReader(token))
	return in.relay(j.host, out, err)
}

// relay prints what init or join has printed, and returns its failure.
func (in installer) relay(h host, output string, err error) error {
	for line := range strings.Lines(output) {
		if strings.Contains(line, "two managers are less reliable") { // its advice is this run's next step
			line = "until the third manager has joined, changes to the cluster need both managers"
		}
		in.say("%s: %s", h.target, strings.TrimSpace(line))
	}
	if err != nil {
		return fmt.Errorf("%s: failed to enter the cluster; check the firewalls, or choose an interface with ADVERTISE=NAME: %w", h.target, err)
	}
	return nil
}
