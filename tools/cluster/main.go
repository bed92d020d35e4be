// Command cluster is `make cluster`. Over SSH, it installs heddle on hosts and joins them into one
// cluster, with the commands that an operator would run. It keeps no state: each run starts from what
// the hosts report. See docs/installing.md.
package main

import (
	"context"
	"encoding/json"
	"errors"
	"flag"
	"fmt"
	"io"
	"os"
	"os/signal"
	"path/filepath"
	"strings"
	"syscall"
)

func main() {
	ssh := &connections{out: os.Stdout, messages: os.Stderr, ask: askOnTerminal}
	in := installer{out: os.Stdout, asRoot: ssh.asRoot, build: buildRelease}
	flag.BoolVar(&in.upgrade, "upgrade", false, "upgrade the members, one at a time")
	flag.StringVar(&in.advertise, "advertise", "", "the `interface or subnet` of the address that each new node advertises")
	flag.Parse()

	// The first signal lets the run clean up, also if it has ended a reader such as tee. The second ends it.
	ctx, stop := signal.NotifyContext(context.Background(), os.Interrupt, syscall.SIGTERM, syscall.SIGHUP)
	context.AfterFunc(ctx, stop)
	signal.Notify(make(chan os.Signal, 1), syscall.SIGPIPE)

	err := in.run(ctx, flag.Args())
	ssh.close()
	if err != nil {
		fmt.Fprintln(os.Stderr, "error:", err)
		os.Exit(1)
	}
}

// installer is one run of the command.
type installer struct {
	upgrade   bool
	advertise string

	out    io.Writer
	asRoot func(ctx context.Context, target, script string, stdin io.Reader) (stdout string, err error)
	build  func(ctx context.Context, architectures, formats []string) (release, error)
}

func (in installer) say(format string, args ...any) { fmt.Fprintf(in.out, format+"\n", args...) }

func (in installer) run(ctx context.Context, targets []string) error {
	p, packages, err := in.prepare(ctx, targets)
	if ctx.Err() != nil {
		err = context.Cause(ctx) // instead of its effect on each host
	}
	if err != nil {
		return fmt.Errorf("%w\nNo host was changed", err)
	}

	if err := in.change(ctx, targets, p, packages); err != nil {
		if ctx.Err() != nil {
			in.say("Interrupted. An installation or join that has started may still finish on its host.")
		}
		return fmt.Errorf("%w\n%s\nTo continue, run the same command again", err, in.observeState(ctx, targets))
	}

	cli, _ := filepath.Abs("bin/heddle")
	in.say("\nThe cluster is ready. This machine's CLI is %s:\n  bin/heddle -H %s node ls", cli, sshURL(p.seed.target))
	return nil
}

// sshURL quotes the brackets of an IPv6 address, which zsh takes for a pattern.
func sshURL(target string) string {
	url := sshHost(target).String()
	if strings.Contains(url, "[") {
		return quote(url)
	}
	return url
}

// prepare does everything that changes no host.
func (in installer) prepare(ctx context.Context, targets []string) (p plan, packages release, err error) {
	advertise, err := parseSelector(in.advertise)
	if err := errors.Join(checkTargets(targets), err); err != nil {
		return p, packages, err
	}
	in.say("Checking %s", strings.Join(targets, ", "))
	p = in.survey(ctx, targets)
	p.advertise = advertise
	if err := in.check(ctx, &p); err != nil {
		return p, packages, err
	}

	architectures, formats := p.packages()
	if len(architectures) > 0 {
		in.say("Building the packages for %s, which takes a few minutes the first time", strings.Join(architectures, " and "))
	}
	if packages, err = in.build(ctx, architectures, formats); err != nil {
		return p, packages, err
	}
	p.upgrades, err = outdated(p.upgrades, packages.version)
	return p, packages, err
}

// survey inspects the hosts and their cluster.
func (in installer) survey(ctx context.Context, targets []string) plan {
	hosts := in.inspectAll(ctx, targets)
	seed, err := chooseSeed(hosts)
	var nodes []node
	if err != nil {
		seed.err = err
	} else if seed.Member {
		err = in.query(ctx, seed, "heddle node ls", &nodes)
	}

	p := makePlan(hosts, seed, nodes, in.upgrade)
	if err != nil {
		p.refuse("%w", err)
	}
	return p
}

// check completes a survey with the checks that run only before the first change, and returns every refusal.
func (in installer) check(ctx context.Context, p *plan) error {
	if len(p.upgrades) > 0 {
		if err := in.refuseAutolock(ctx, p.seed); err != nil {
			p.refuse("%w", err)
		}
	}
	if len(p.joins) == 0 {
		return errors.Join(p.refusals...)
	}

	in.checkNetwork(ctx, p)
	for _, j := range p.joins {
		p.checkListeners(j.host)
	}
	if ctx.Err() == nil && p.seed.err == nil {
		in.say("%s", firewallAdvice(*p))
		for _, remark := range p.remarks {
			in.say("%s", remark)
		}
	}
	return errors.Join(p.refusals...)
}

// query decodes the JSON output of a heddle command.
func (in installer) query(ctx context.Context, h host, command string, result any) error {
	out, err := in.asRoot(ctx, h.target, command+" --format json", nil)
	if err == nil {
		err = json.Unmarshal([]byte(out), result)
	}
	if err != nil {
		return fmt.Errorf("%s: `%s` failed: %w", h.target, command, err)
	}
	return nil
}

func (in installer) change(ctx context.Context, targets []string, checked plan, packages release) error {
	if err := in.rollingUpgrade(ctx, checked, packages); err != nil {
		return err
	}
	for _, h := range checked.installs {
		if err := in.install(ctx, h, packages); err != nil {
			return err
		}
	}

	// The build can take minutes, and only a running daemon knows for sure whether it is a member.
	// The addresses stay those that the firewall rules have named.
	p := in.survey(ctx, targets)
	p.advertise, p.addresses = checked.advertise, checked.addresses
	if err := errors.Join(p.refusals...); err != nil {
		return err
	}
	for _, j := range p.joins {
		if err := in.enter(ctx, p, j); err != nil {
			return err
		}
	}
	for _, note := range p.notes {
		in.say("note: %s", note)
	}

	report, err := in.asRoot(ctx, p.seed.target, "heddle doctor --cluster", nil)
	in.say("\n%s", report)
	if err != nil {
		return fmt.Errorf("%s: `heddle doctor --cluster` failed: %w", p.seed.target, err)
	}
	return nil
}

// enter makes a host a member. The seed creates the cluster, and the others join it.
func (in installer) enter(ctx context.Context, p plan, j join) error {
	switch {
	case ctx.Err() != nil:
		return context.Cause(ctx)
	case j.target == p.seed.target:
		return in.createCluster(ctx, p)
	}
	return in.joinCluster(ctx, p, j)
}
