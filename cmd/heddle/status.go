package main

import (
	"cmp"
	"errors"
	"fmt"
	"maps"
	"slices"
	"strconv"
	"strings"
	"time"

	"github.com/spf13/cobra"

	"github.com/heddle-net/heddle/overlay"
	"github.com/heddle-net/heddle/overlay/local"
	"github.com/heddle-net/heddle/overlay/terms"
)

func statusCmd(c *cli) *cobra.Command {
	var f format
	var short bool
	cmd := &cobra.Command{
		Use: "status", Short: "Show the status of this node and its peers",
		Args: noArgs,
		Long: `Show the status of this node and its peers.

The summary ends with a verdict on this node's problems: ok, warning, outage, or
unknown if not everything was checked. It does not change the exit code; for
that, and for the other nodes, run "heddle doctor --cluster --strict".`,
	}
	valueFlagP(cmd.Flags(), &f, "format", "f", "json|TEMPLATE", "output format: JSON or a Go template",
		parseFormat)
	cmd.Flags().BoolVar(&short, "short", false, "print only the verdict")

	cmd.RunE = func(cmd *cobra.Command, args []string) error {
		if short && cmd.Flags().Changed("format") {
			return usagef(cmd, "--short and --format cannot be combined")
		}
		status, err := query(c, cmd, (*local.Client).Status)
		if err != nil && !overlay.HasCode(err, overlay.CodeTooOld) { // the status reports that as an outage
			return err
		}
		if short {
			c.printVerdict("", status)
			return nil
		}
		return printObject(cmd, f, status, func() error { return c.printStatus(status) })
	}
	return cmd
}

func (c *cli) printVerdict(label string, s overlay.Status) {
	state, rest, _ := strings.Cut(printable(statusVerdict(s)), " ")
	if c.usesColor() {
		state = colorize(state)
	}
	fmt.Fprintf(c.out, "%s%s %s\n", label, state, rest)
}

// printStatus prints a summary and the verdict, followed by a table for each section that has rows.
func (c *cli) printStatus(s overlay.Status) error {
	const label = "verdict    " // scripts read the lines above it by their position
	if !s.Member && s.Cluster != "" {
		c.printf("%s is not participating in its cluster %s\n", s.Name, shortID(s.Cluster))
		c.printVerdict(label, s)
		c.printProblems(s)
		return nil
	}
	if !s.Member {
		c.printf("%s is not in a cluster; create one with `heddle init`, or join one with `heddle join`\n",
			s.Name)
		if len(s.Endpoints) > 0 {
			c.printVerdict(label, s)
		}
		c.printProblems(s)
		return printSection(c, "local endpoints", endpointRows(s.Endpoints), endpointColumns...)
	}

	c.printSummary(s)
	c.printVerdict(label, s)
	c.printProblems(s)
	return errors.Join(
		c.printPorts(s.Ports),
		c.printManagers(s.Managers),
		c.printPeers(s.Peers),
		c.printPaths(s.Peers),
		printSection(c, "local endpoints", endpointRows(s.Endpoints), endpointColumns...),
		c.printKeys(s.Keys),
		c.printCounters(s.Counters))
}

func (c *cli) printSummary(s overlay.Status) {
	c.printf("node       %s (%s), %s, %s\n", s.Name, s.Node.Short(), s.Role, s.Addr)
	c.printf("data path  %s\n", s.DataPath)
	if s.FastPath != "" {
		c.printf("fast path  %s\n", terms.FastPath.Text(s.FastPath))
	}
	c.printf("cluster    %s, revision %d, %s\n", shortID(s.Cluster), s.Revision, managerConnection(s.Managers))
	if s.ElectionTimeout != 0 {
		c.printf("elections  after %v without a leader\n", s.ElectionTimeout)
	}
	if s.ReadOnlyWorkers {
		c.printf("workers    read-only\n")
	}
	c.printf("local      networks: %d, endpoints: %d, heddle %s\n", s.Networks, len(s.Endpoints), s.Version)
}

func (c *cli) printPorts(ports []overlay.PortStatus) error {
	return printSection(c, "ports", ports,
		text("PORT", func(p overlay.PortStatus) string { return strconv.Itoa(int(p.Port)) + "/" + p.Proto }),
		text("USE", func(p overlay.PortStatus) string { return p.Use }))
}

func (c *cli) printManagers(managers []overlay.ManagerStatus) error {
	return printSection(c, "managers", managers,
		text("NAME", func(m overlay.ManagerStatus) string { return m.Name }),
		text("ADDRESS", func(m overlay.ManagerStatus) string { return m.Addr }),
		text("STATE", managerState))
}

func (c *cli) printPeers(peers []overlay.PeerStatus) error {
	return printSection(c, "peers", peers,
		text("NAME", func(p overlay.PeerStatus) string { return p.Name }),
		text("ID", func(p overlay.PeerStatus) string { return p.Node.Short() }),
		text("ADDRESS", func(p overlay.PeerStatus) string { return p.Addr }),
		text("STATE", c.peerState),
		text("LAST PROBE", func(p overlay.PeerStatus) string { return c.since(p.LastProbe) }),
		text("RTT", func(p overlay.PeerStatus) string { return formatRTT(p.RTT) }))
}

func (c *cli) printKeys(keys []overlay.KeyRow) error {
	return printSection(c, "cluster keys", keys,
		text("KEY", func(k overlay.KeyRow) string { return k.Key }),
		text("CREATED", func(k overlay.KeyRow) string { return c.since(k.Made) }),
		text("NEXT ROTATION", c.nextRotation))
}

func (c *cli) printCounters(counters map[string]uint64) error {
	return printSection(c, "counters", slices.Sorted(maps.Keys(counters)),
		text("NAME", terms.CounterName),
		text("COUNT", func(name string) string { return strconv.FormatUint(counters[name], 10) }))
}

// peerState returns a peer's state, and for how long it has been unreachable.
func (c *cli) peerState(p overlay.PeerStatus) string {
	state := terms.PeerState.Text(p.State)
	if p.Suspended.IsZero() {
		return state
	}
	return state + ", unreachable for " + roughDuration(max(c.now().Sub(p.Suspended), 0))
}

// printPaths prints the paths to the peers that are not reached at their advertise addresses.
func (c *cli) printPaths(peers []overlay.PeerStatus) error {
	type row struct {
		peer string
		terms.Path
	}
	var rows []row
	for _, p := range peers {
		if p.Path.Kind != "" {
			rows = append(rows, row{p.Name, terms.PathOf(p.Path)})
		}
	}

	return printSection(c, "paths", rows,
		text("PEER", func(r row) string { return r.peer }),
		text("PATH", func(r row) string { return string(r.Kind) }),
		text("ENDPOINT", func(r row) string { return r.Endpoint }),
		text("RTT", func(r row) string { return r.RTT }),
		text("LOSS", func(r row) string { return r.Loss }),
		text("REASON", func(r row) string { return r.Reason }),
		text("LIMIT", func(r row) string { return cmp.Or(r.Limit, "-") }))
}

// printSection prints a table with a title, or nothing if there are no rows.
func printSection[T any](c *cli, title string, rows []T, columns ...column[T]) error {
	if len(rows) == 0 {
		return nil
	}
	c.printf("\n%s\n", title)
	return printTable(c, rows, columns, shortID)
}

// managerConnection describes which manager this node receives the cluster state from.
func managerConnection(managers []overlay.ManagerStatus) string {
	for _, m := range managers {
		if m.Following {
			return fmt.Sprintf("connected to %s (%s)", m.Name, m.Addr)
		}
	}
	return "no manager is reachable; workloads keep running, and attach and detach work within existing leases"
}

// nextRotation describes when a key will be rotated automatically.
func (c *cli) nextRotation(k overlay.KeyRow) string {
	if k.Due.IsZero() {
		return "on request"
	}
	left := k.Due.Sub(c.now())
	if left <= 0 {
		return "now"
	}
	return "in " + roughDuration(left)
}

func managerState(m overlay.ManagerStatus) string {
	var states []string
	if m.Leader {
		states = append(states, "leader")
	}
	if m.Following {
		states = append(states, "connected")
	}
	if m.Error != "" {
		states = append(states, m.Error)
	}
	if len(states) == 0 {
		return "-"
	}
	return strings.Join(states, ", ")
}

func formatRTT(d time.Duration) string {
	if d == 0 {
		return "-"
	}
	return d.Round(10 * time.Microsecond).String()
}
