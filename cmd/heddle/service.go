package main

import (
	"cmp"
	"context"
	"fmt"
	"slices"
	"strconv"
	"strings"

	"github.com/spf13/cobra"

	"github.com/heddle-net/heddle/overlay"
	"github.com/heddle-net/heddle/overlay/local"
	"github.com/heddle-net/heddle/overlay/terms"
)

func serviceCmd(c *cli) *cobra.Command {
	ls := serviceLsCmd(c)
	ps := servicePsCmd(c)
	inspect := inspectCmd(c, "SERVICE", "Show details of services as JSON, by ID, NAME or NETWORK/NAME",
		func(ctx context.Context, cl *local.Client, ref string) ([]serviceRow, error) {
			s, err := cl.Service(ctx, ref)
			return singleRow(newServiceRow(s), err)
		})
	inspect.Args = serviceRefs(inspect.Args)
	addStaleFlag(ls, inspect, ps)

	return group("service", "Manage services (DNS and load balancing for groups of workloads)",
		serviceCreateCmd(c), ls, inspect, ps, serviceUpdateCmd(c), serviceRmCmd(c))
}

func serviceLsCmd(c *cli) *cobra.Command {
	type row = serviceRow
	ls := list[row]{
		short: "List services (BACKENDS shows active/total)",
		id:    func(r row) string { return string(r.ID) },
		columns: []column[row]{
			idColumn("ID", func(r row) string { return string(r.ID) }),
			text("NAME", func(r row) string { return r.Name }),
			text("NETWORK", func(r row) string { return r.Network }),
			text("MODE", func(r row) string { return string(r.Mode) }),
			text("VIP", func(r row) string { return joinCell(r.VIPs) }),
			text("PORTS", forwardedPorts),
			text("BACKENDS", activeBackends),
			text("PUBLISHED", publishedCell),
		},
		filters: map[string]matcher[row]{
			"id":      prefix(func(r row) string { return string(r.ID) }),
			"name":    substring(func(r row) string { return r.Name }),
			"label":   hasLabel(func(r row) map[string]string { return r.Labels }),
			"network": nameOrID(func(r row) (id, name string) { return string(r.NetworkID), r.Network }),
			"service": nameOrID(func(r row) (id, name string) { return string(r.ID), r.Name }),
			"node": func(r row, v string) bool {
				return slices.ContainsFunc(r.Backends, func(b overlay.BackendRow) bool {
					return isNameOrID(v, string(b.NodeID), b.Node)
				})
			},
		},
	}

	return ls.command(c, func(ctx context.Context, cl *local.Client) ([]row, error) {
		all, err := cl.Services(ctx)
		rows := make([]row, len(all))
		for i, s := range all {
			rows[i] = newServiceRow(s)
		}
		return rows, err
	})
}

// serviceFilter implements `--filter service=` for lists of other objects.
type serviceFilter struct{ all []overlay.ServiceRow }

// load fetches the services. It must be called before the filter is used.
func (f *serviceFilter) load(ctx context.Context, cl *local.Client) (err error) {
	f.all, err = cl.Services(ctx)
	return err
}

// any reports whether match is true for a service with the name or ID prefix v.
func (f *serviceFilter) any(v string, match func(overlay.ServiceRow) bool) bool {
	return slices.ContainsFunc(f.all, func(s overlay.ServiceRow) bool {
		return isNameOrID(v, string(s.ID), s.Name) && match(s)
	})
}

// anyBackend is like any but tests the service's backends.
func (f *serviceFilter) anyBackend(v string, match func(overlay.BackendRow) bool) bool {
	return f.any(v, func(s overlay.ServiceRow) bool { return slices.ContainsFunc(s.Backends, match) })
}

// serviceRefs adds a syntax check of each argument to count. A malformed reference would address
// something else once it is part of a URL path.
func serviceRefs(count cobra.PositionalArgs) cobra.PositionalArgs {
	return func(cmd *cobra.Command, args []string) error {
		if err := count(cmd, args); err != nil {
			return err
		}
		for _, ref := range args {
			if err := validateServiceRef(ref); err != nil {
				return usage(cmd, err)
			}
		}
		return nil
	}
}

// validateServiceRef checks a reference of the form [NETWORK/]NAME.
func validateServiceRef(ref string) error {
	network, name, qualified := strings.Cut(ref, "/")
	if !qualified {
		return overlay.ValidateName("service", ref)
	}
	return cmp.Or(overlay.ValidateName("network", network), overlay.ValidateName("service", name))
}

func activeBackends(r serviceRow) string {
	if len(r.External) > 0 {
		return "external: " + joinCell(r.External)
	}

	active := 0
	for _, b := range r.Backends {
		if b.Used {
			active++
		}
	}
	return fmt.Sprintf("%d/%d", active, len(r.Backends))
}

// servicePsCmd returns the command that lists a service's backends.
func servicePsCmd(c *cli) *cobra.Command {
	type row = overlay.BackendRow
	ls := list[row]{
		short: "List the backends of a service and their state",
		id:    func(r row) string { return string(r.Endpoint) },
		columns: []column[row]{
			text("WORKLOAD", func(r row) string { return r.Workload }),
			text("NODE", func(r row) string { return r.Node }),
			text("ADDRESS", func(r row) string { return joinCell(r.IPs) }),
			text("STATE", backendState),
			text("SINCE", func(r row) string {
				if r.Since.IsZero() {
					return "-"
				}
				return c.since(r.Since)
			}),
			text("DETAIL", backendDetail),
			text("CONNECTIONS", func(r row) string { return strconv.FormatUint(r.Connections, 10) }),
		},
		filters: map[string]matcher[row]{
			"id":   prefix(func(r row) string { return string(r.Endpoint) }),
			"name": substring(func(r row) string { return r.Workload }),
			"node": nameOrID(func(r row) (id, name string) { return string(r.NodeID), r.Node }),
		},
	}

	cmd := ls.commandWithArgs(c, func(ctx context.Context, cl *local.Client, args []string) ([]row, error) {
		s, err := cl.Service(ctx, args[0])
		if s.IsExternal() {
			c.note("note: %s is external, so it has no backends; it resolves to %s, which heddle does not check", s.Name, joinCell(s.External))
		}
		return s.Backends, err
	})
	cmd.Use = "ps SERVICE"
	cmd.Args = serviceRefs(oneArg("SERVICE"))
	cmd.Long = `List the backends of a service. STATE shows whether each one receives new
connections:

    active       it is in DNS and receives new connections
    starting     its health check has not passed yet
    unhealthy    its health check is failing
    leaving      it is being detached, or its container is stopping
    draining     its node is being drained
    drained      "heddle endpoint drain" has taken it out of service
    unreachable  its node is down, or the queried node's data path to it fails
    cut off      the network's policy allows no client to reach it

A state that ends in ", active" marks a last resort: the backend receives new
connections because the service has no better one.

CONNECTIONS counts the connections and UDP flows that workloads on the queried
node have opened to the backend through the virtual IP, since its rules were
last written there. It excludes workloads that no longer exist, and traffic from
published ports.`
	return cmd
}

func backendState(r overlay.BackendRow) string {
	switch {
	case r.Out == "":
		return "active"
	case r.Used: // as a last resort
		return terms.BackendState.Text(r.Out) + ", active"
	}
	return terms.BackendState.Text(r.Out)
}

func backendDetail(r overlay.BackendRow) string {
	var parts []string
	if r.Detail != "" {
		parts = append(parts, r.Detail)
	}
	if r.CutOff {
		parts = append(parts, "cut off: no rule of the network's policy allows a client to reach it")
	}
	if r.Used && r.Out != "" && r.Detail != "" {
		parts = append(parts, "used as a last resort")
	}
	return cmp.Or(strings.Join(parts, "; "), "-")
}

func serviceRmCmd(c *cli) *cobra.Command {
	cmd := &cobra.Command{
		Use: "rm SERVICE...", Aliases: []string{"remove"},
		Short: "Remove one or more services; their backends stay attached",
		Args:  serviceRefs(someArgs("SERVICE")),
	}
	cmd.RunE = func(cmd *cobra.Command, args []string) error {
		return c.removeEach(cmd, args, (*local.Client).RemoveService)
	}
	return cmd
}
