package main

import (
	"context"
	"slices"

	"github.com/spf13/cobra"
	"github.com/spf13/pflag"

	"github.com/heddle-net/heddle/overlay"
	"github.com/heddle-net/heddle/overlay/local"
)

func serviceUpdate(c *cli) *cobra.Command {
	var f serviceUpdateFlags
	cmd := &cobra.Command{
		Use:   "update SERVICE",
		Short: "Change a service's ports, networks, probes, balancing, selector and labels",
		Args:  serviceRefs(oneArg("SERVICE")),
		Long: `Change a service's ports, networks, probes, selector and labels. Its name, mode and addresses
stay. What is taken away goes before the rest comes: both together replace. --health is given
whole, with what else there is to say of the probes, and so is --allow-from.

With --network-add the service has its name and an address of its own in a further network, too,
and a line of its own in heddle service ls. Behind it are workloads of that network: give them a
place there first, with heddle network connect NETWORK WORKLOAD --service SERVICE on their hosts.
With --network-rm it leaves one, and what it publishes leads to the network that is left.`,
		Example: `  heddle service update shop --port-rm 80 --port-add 80:8081
  heddle service update shop --network-add green --network-rm blue
  heddle service update blue/shop --publish-add 8080:80 --health none`,
	}
	f.add(cmd.Flags())
	cmd.RunE = func(cmd *cobra.Command, args []string) error {
		u, err := f.update(cmd)
		if err != nil {
			return err
		}
		row, err := ask(c, cmd,
			func(ctx context.Context, cl *local.Client) (overlay.ServiceRow, error) {
				return cl.UpdateService(ctx, args[0], u)
			})
		if err != nil {
			return err
		}
		c.printf("%s\n", row.Name)
		for _, network := range u.Networks {
			noteNoBackends(c, cmd, string(network), row.Name)
		}
		notePolicy(c, row, u.Policy)
		if len(u.Publish) > 0 {
			c.noteService(overlay.ServiceRow{Name: row.Name, Publish: row.Publish, Kept: row.Kept})
		}
		return nil
	}
	return cmd
}

// noteNoBackends says what to do where nothing is behind a service that came into a network.
func noteNoBackends(c *cli, cmd *cobra.Command, network, service string) {
	row, err := ask(c, cmd,
		func(ctx context.Context, cl *local.Client) (overlay.ServiceRow, error) {
			return cl.Service(ctx, network+"/"+service)
		})
	if err == nil && len(row.Backends) == 0 {
		c.note("note: nothing is behind %s in network %s yet; run `heddle network connect %s WORKLOAD --service %s` on the hosts of its workloads",
			service, network, network, service)
	}
}

// serviceUpdateFlags are the flags of `service update`.
type serviceUpdateFlags struct {
	u                      overlay.ServiceUpdate
	ports                  [][]overlay.ServicePort
	publish                [][]overlay.Publish
	dropPorts, dropPublish [][]overlay.ProtoPort
	selector, labels       []pair[string]
	health                 healthFlags
	policy                 policyFlags
	selectNone             bool
}

func (f *serviceUpdateFlags) add(fs *pflag.FlagSet) {
	repeated(fs, &f.ports, "port-add", "port",
		"port to add, as [name:]80[:8080]["+overlay.ProtocolForm+"]", each(parseServicePort))
	repeated(fs, &f.dropPorts, "port-rm", "port",
		"port to take away, as 80["+overlay.ProtocolForm+"]", each(parseProtoPort))
	repeated(fs, &f.publish, "publish-add", "port", "port of hosts to add, "+publishHelp,
		parseServicePublish)
	repeated(fs, &f.dropPublish, "publish-rm", "port",
		"port of hosts to take away, as 8080["+overlay.ProtocolForm+"]", each(parseProtoPort))
	wordList(fs, &f.u.Networks, "network-add", "network",
		"network in which the service is, too, from now on", parseNetworkRef)
	wordList(fs, &f.u.DropNetworks, "network-rm", "network",
		"network in which it is no more", parseNetworkRef)
	repeated(fs, &f.selector, "selector", "key=value",
		"label of the workloads that belong to it, instead of all there were", parseLabel)
	fs.BoolVar(&f.selectNone, "no-selector", false,
		"only what was attached with --service belongs to it")
	f.health.add(fs, "tcp|http:/path|none",
		"probe what is behind it, instead of as before; none probes no longer", parseNewHealth)
	f.policy.add(fs)
	repeated(fs, &f.labels, "label", "key=value", "label to set", parseLabel)
	repeated(fs, &f.u.DropLabels, "label-rm", "key", "label to take away", nonEmpty)
}

func parseNetworkRef(option, s string) (overlay.NetworkID, error) {
	s, err := nonEmpty(option, s)
	return overlay.NetworkID(s), err
}

// update is what the flags ask for.
func (f *serviceUpdateFlags) update(cmd *cobra.Command) (u overlay.ServiceUpdate, err error) {
	u = f.u
	u.Ports, u.Publish = slices.Concat(f.ports...), overlay.Singly(slices.Concat(f.publish...))
	u.DropPorts = overlay.SinglePorts(slices.Concat(f.dropPorts...))
	u.DropPublish = overlay.SinglePorts(slices.Concat(f.dropPublish...))
	u.Selector, u.Labels = toMap(f.selector), toMap(f.labels)
	if f.selectNone {
		if len(f.selector) > 0 {
			return u, usagef(cmd,
				"--selector and --no-selector contradict each other; use one of them")
		}
		u.Selector = map[string]string{}
	}
	if u.Policy, err = f.policy.update(); err != nil {
		return u, usage(cmd, err)
	}
	h, err := f.health.health(cmd)
	if err != nil {
		return u, err
	}
	if cmd.Flags().Changed("health") {
		u.Health = &h
	}
	return u, usage(cmd, u.Validate())
}
