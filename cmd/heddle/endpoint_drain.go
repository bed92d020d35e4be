package main

import (
	"cmp"
	"context"
	"slices"
	"time"

	"github.com/spf13/cobra"

	"github.com/heddle-net/heddle/overlay"
	"github.com/heddle-net/heddle/overlay/local"
	"github.com/heddle-net/heddle/overlay/maintenance"
	"github.com/heddle-net/heddle/overlay/naming"
)

// unobservedGrace is the default time for connections that heddle cannot see, as in a detach.
const unobservedGrace = 10 * time.Second

// restartGrace is how long an activation is put off for a drained workload that is not ready.
const restartGrace = 10 * time.Second

// chosenWorkload is a workload that a command drains or activates.
type chosenWorkload struct {
	overlay.WorkloadRef
	wasDrained bool
}

func endpointDrainCmd(c *cli) *cobra.Command {
	return c.withWorkloads(overlay.Drain, &cobra.Command{
		Use: "drain WORKLOAD...", Short: "Take workloads on this node out of service, and wait for their connections",
		Long: `Take running workloads on this node out of DNS, load balancing and Traefik's
routes, so that they can be stopped without losing a request. WORKLOAD is a name
or a container's ID. A name that has no other address keeps resolving.

The command warns about a service's last backend. It waits until every reachable
node has confirmed the change, DNS answers have expired, and clients have closed
their TCP connections. Use --grace if clients keep them open. If the timeout
expires first, it exits with 1 and the workloads stay drained.

A workload stays drained until "heddle endpoint activate", or until it is
attached anew, as a container is when it restarts.`,
		Example: `  heddle endpoint drain web-1 --grace 10s && podman stop web-1`,
	})
}

func endpointActivateCmd(c *cli) *cobra.Command {
	return c.withWorkloads(overlay.Active, &cobra.Command{
		Use: "activate WORKLOAD...", Short: "Return drained workloads to service, and wait until they are ready",
		Long: `Return drained workloads on this node to service. One that does not listen yet
first gets up to 10 seconds to do so.

The command then waits until they pass their health checks and listen on their
services' ports, and every reachable node has confirmed that. If the timeout
expires first, it exits with 1 and the workloads stay activated.

For a workload that is not drained, such as a new one, it only waits. It exits
with 1 as soon as that is unhealthy, is cut off by a policy, or names an unknown
service.`,
		Example: `  heddle endpoint activate web-1`,
	})
}

// withWorkloads completes a command that drains or activates workloads and waits for the effect.
func (c *cli) withWorkloads(availability overlay.Availability, cmd *cobra.Command) *cobra.Command {
	wait := c.newMaintenanceWait(cmd, availability)
	var network string
	trimmedFlag(cmd.Flags(), &network, "network", "network",
		"change only the endpoints in this network, by name or ID (default: all of a workload's networks)", nonEmpty)
	change, outcome := (*local.Client).ActivateWorkload, "active"
	if availability == overlay.Drain {
		change, outcome = (*local.Client).DrainWorkload, "drained"
	}

	cmd.Args = someArgs("WORKLOAD")
	cmd.RunE = func(cmd *cobra.Command, args []string) error {
		workloads, err := c.findWorkloads(cmd, args, network)
		if err != nil {
			return err
		}

		wait.begin()
		var names []string
		for _, w := range workloads {
			if availability == overlay.Active && w.wasDrained {
				if err := c.awaitRestart(cmd, w.WorkloadRef, wait); err != nil {
					return err
				}
			}
			progress, err := send(c, cmd, change, w.WorkloadRef)
			if err != nil {
				return err
			}
			wait.warn(progress.Warnings...)
			names = append(names, progress.Name)
		}
		if err := c.awaitWorkloads(cmd.Context(), workloads, wait); err != nil {
			return err
		}

		for _, name := range names {
			c.printf("%s is %s\n", name, outcome)
		}
		return nil
	}
	return cmd
}

// findWorkloads looks up all workloads first, so that a mistyped name changes nothing.
func (c *cli) findWorkloads(cmd *cobra.Command, refs []string, network string) (all []chosenWorkload, err error) {
	add := func(w naming.Workload) error {
		ref := overlay.WorkloadRef{Name: w.Name, Network: cmp.Or(network, string(w.Network))}
		progress, err := send(c, cmd, (*local.Client).WorkloadProgress, ref)
		if chosen := (chosenWorkload{ref, progress.Drained}); err == nil && !slices.Contains(all, chosen) {
			all = append(all, chosen)
		}
		return err
	}

	for _, ref := range refs {
		err := add(naming.Workload{Name: ref})
		if overlay.KindOf(err) == overlay.NotFound { // this explains an alias, or a workload of another node
			err = c.onLocalWorkload(cmd, ref, add)
		}
		if err != nil {
			return nil, err
		}
	}
	return all, nil
}

// awaitRestart gives a server that was restarted during its drain the time to listen again. An activation
// must work for any workload, so it goes ahead after restartGrace.
func (c *cli) awaitRestart(cmd *cobra.Command, w overlay.WorkloadRef, wait *maintenanceWait) error {
	for time.Since(wait.began) < min(restartGrace, wait.limit()) {
		progress, err := send(c, cmd, (*local.Client).WorkloadProgress, w)
		if err != nil || progress.Readiness != overlay.ReadinessWaiting {
			return err
		}
		if err := wait.pause(cmd.Context(), progress.Reason); err != nil {
			return err
		}
	}
	return nil
}

// awaitWorkloads waits until the drain or activation of workloads is complete.
func (c *cli) awaitWorkloads(ctx context.Context, workloads []chosenWorkload, wait *maintenanceWait) error {
	client, err := c.target.daemon(ctx)
	if err != nil || wait.limit() == 0 {
		return err
	}
	client.Waiting = nil

	for {
		var pending, connections []string
		for _, w := range workloads {
			progress, err := client.WorkloadProgress(ctx, w.WorkloadRef)
			step, err := w.nextStep(wait.availability, progress, err)
			if err != nil {
				return err
			}
			wait.warn(progress.Warnings...)
			if step != "" {
				pending = append(pending, step)
			}
			connections = append(connections, wait.connectionsOf(progress)...)
		}

		if len(pending) == 0 {
			pending = wait.withinGrace(connections)
		}
		awaited := overlay.Several(slices.Compact(pending))
		switch {
		case awaited == "":
			return nil
		case wait.hasExpired():
			return overlay.Errorf(overlay.Unavailable,
				"timed out after %s waiting for %s; the change stays, so run the command again to wait longer%s",
				wait.limit(), awaited, wait.graceHint())
		}
		if err := wait.pause(ctx, awaited); err != nil {
			return err
		}
	}
}

// nextStep returns what to wait for after a poll, apart from connections, or "".
func (w chosenWorkload) nextStep(want overlay.Availability, p overlay.WorkloadProgress, err error) (string, error) {
	name, drains := w.Name, want == overlay.Drain
	switch {
	case overlay.KindOf(err) == overlay.Unavailable:
		return "the daemon to respond", nil
	case overlay.KindOf(err) == overlay.NotFound && drains: // it has exited
		return "", nil
	case err != nil:
		return "", err
	case drains && !p.Drained:
		return "", overlay.Errorf(overlay.InUse, "%s is in service again, because it was restarted or activated; drain it again", name)
	case !drains && p.Drained:
		return "", overlay.Errorf(overlay.InUse, "%s was drained again in the meantime; `heddle events` shows by whom", name)
	case !drains && p.Readiness == overlay.ReadinessFailed && w.wasDrained: // its server may be restarting
		return name + " to recover (" + p.Reason + ")", nil
	case !drains && p.Readiness == overlay.ReadinessFailed:
		return "", overlay.Errorf(overlay.Unavailable, "%s", p.Reason)
	case !drains && p.Readiness != overlay.ReadinessReady:
		return p.Reason, nil
	case !p.Applied:
		return cmp.Or(overlay.Several(p.Silent), "the other nodes") + " to confirm the change", nil
	case drains && !p.Settled:
		return "DNS answers and proxy routes to expire", nil
	}
	return "", nil
}

// connectionsOf describes the connections of a workload that a drain waits for.
func (w *maintenanceWait) connectionsOf(p overlay.WorkloadProgress) []string {
	mayHaveUnseen := p.Unobserved && (w.grace != nil || w.sinceSettled() < unobservedGrace)
	switch {
	case w.availability != overlay.Drain:
		return nil
	case mayHaveUnseen:
		return []string{"any connections to " + p.Name + ", which heddle cannot see"}
	case p.Open == 0:
		return nil
	}

	var clients []string
	for _, conn := range p.Connections {
		clients = append(clients, conn.Client)
	}
	return []string{maintenance.DescribeConnections(p.Open, "to "+p.Name, clients)}
}
