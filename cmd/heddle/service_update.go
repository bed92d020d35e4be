package main

import (
	"context"
	"slices"

	"github.com/spf13/cobra"
	"github.com/spf13/pflag"

	"github.com/heddle-net/heddle/overlay"
	"github.com/heddle-net/heddle/overlay/local"
	"github.com/heddle-net/heddle/overlay/naming"
	"github.com/heddle-net/heddle/overlay/portspec"
)

func serviceUpdateCmd(c *cli) *cobra.Command {
	var f serviceUpdateFlags
	cmd := &cobra.Command{
		Use:   "update SERVICE",
		Short: "Update a service",
		Args:  serviceRefs(oneArg("SERVICE")),
		Long: `Update a service's ports, networks, health check, load balancing settings,
selector, labels, aliases or external addresses. Its name, endpoint mode and
virtual IPs cannot be changed.

Removals are applied before additions, so you can replace a port in one command.
--health replaces the whole health check, including its --health-* settings.
--allow-from replaces the whole allowlist, and --ingress-node the whole list of
nodes.

--network-add gives the service its DNS name and a separate virtual IP in
another network, and a separate row in "heddle service ls". Its backends there
must be attached to that network, so first run "heddle network connect NETWORK
WORKLOAD --service SERVICE" on their hosts. Each row has its own settings. After
--network-rm, published ports forward to the remaining network and keep their
allowlist and their nodes. The command warns about other settings that the
remaining row lacks.`,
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
		row, err := callDaemon(c, cmd,
			func(ctx context.Context, cl *local.Client) (overlay.ServiceRow, error) {
				return cl.UpdateService(ctx, args[0], u)
			})
		if err != nil {
			return err
		}

		c.printf("%s\n", row.Name)
		for _, network := range u.Networks {
			c.noteNoBackends(cmd, string(network), row.Name)
		}
		c.noteBalancing(row, u.Policy)
		if u.OpensPorts() || row.PublishClosed {
			row.VIPs = nil // they have not changed
			c.noteService(row)
		}
		return nil
	}
	return cmd
}

// noteNoBackends suggests a fix if a service has no backends in a network that it was just added
// to.
func (c *cli) noteNoBackends(cmd *cobra.Command, network, service string) {
	row, err := send(c, cmd, (*local.Client).Service, network+"/"+service)
	if err == nil && len(row.Backends) == 0 && !row.IsExternal() {
		c.note("note: %s has no backends in network %s yet; run `heddle network connect %s WORKLOAD --service %s` on the hosts of its workloads",
			service, network, network, service)
	}
}

// serviceUpdateFlags are the flags of `service update`.
type serviceUpdateFlags struct {
	given                  overlay.ServiceUpdate
	ports                  [][]overlay.ServicePort
	publish                [][]overlay.Publish
	dropPorts, dropPublish [][]overlay.ProtoPort
	selector, labels       []pair[string]
	health                 healthFlags
	balancing              balancingFlags
	selectNone, everyNode  bool
}

func (f *serviceUpdateFlags) add(fs *pflag.FlagSet) {
	repeatedFlag(fs, &f.ports, "port-add", "port",
		"add a port to the virtual IP, as [name:]80[:8080]["+overlay.ProtocolForm+"]", commaList(portspec.ServicePort))
	repeatedFlag(fs, &f.dropPorts, "port-rm", "port",
		"remove a port from the virtual IP, as 80["+overlay.ProtocolForm+"]", commaList(portspec.ProtoPort))
	repeatedFlag(fs, &f.publish, "publish-add", "port", "add a published port, "+publishHelp,
		portspec.ServicePublish)
	repeatedFlag(fs, &f.dropPublish, "publish-rm", "port",
		"remove a published port, as 8080["+overlay.ProtocolForm+"]", commaList(portspec.ProtoPort))
	listFlag(fs, &f.given.IngressNodes, "ingress-node", "node",
		"replace the list of nodes that open the ingress ports, by name", parseNodeName)
	fs.BoolVar(&f.everyNode, "ingress-all-nodes", false, "remove the list of ingress nodes: every node opens the ingress ports")

	listFlag(fs, &f.given.Aliases, "alias-add", "name",
		"add a DNS name, such as shop.example.com or '*.example.com'", naming.ParseAlias)
	listFlag(fs, &f.given.DropAliases, "alias-rm", "name", "remove an alias",
		func(option, s string) (string, error) { return nonEmpty(option, naming.Canonical(s)) })
	listFlag(fs, &f.given.External, "external", "ip", "replace the addresses of an external service", overlay.ParseAddr)

	listFlag(fs, &f.given.Networks, "network-add", "network",
		"add the service to a network", parseNetworkRef)
	listFlag(fs, &f.given.DropNetworks, "network-rm", "network",
		"remove the service from a network", parseNetworkRef)
	repeatedFlag(fs, &f.selector, "selector", "key=value",
		"replace the selector: use the workloads that have all of these labels as backends", parseLabel)
	fs.BoolVar(&f.selectNone, "no-selector", false,
		"remove the selector: only workloads attached with --service are backends")

	f.health.add(fs, "tcp|http:/path|none",
		"replace the health check for the backends; none removes it", parseNewHealth)
	f.balancing.add(fs)
	repeatedFlag(fs, &f.labels, "label", "key=value", "add or update a label", parseLabel)
	repeatedFlag(fs, &f.given.DropLabels, "label-rm", "key", "remove a label", nonEmpty)
	addAlias(fs, "label", "label-add")
	addAlias(fs, "alias-add", "alias")
}

func parseNetworkRef(option, s string) (overlay.NetworkID, error) {
	s, err := nonEmpty(option, s)
	return overlay.NetworkID(s), err
}

// update builds the update from the parsed flags.
func (f *serviceUpdateFlags) update(cmd *cobra.Command) (u overlay.ServiceUpdate, err error) {
	u = f.given
	u.Ports = slices.Concat(f.ports...)
	u.Publish = overlay.Singly(slices.Concat(f.publish...))
	u.DropPorts = overlay.SinglePorts(slices.Concat(f.dropPorts...))
	u.DropPublish = overlay.SinglePorts(slices.Concat(f.dropPublish...))
	u.Selector = toMap(f.selector)
	u.Labels = toMap(f.labels)
	u.External = distinctAddrs(u.External)

	u.IngressNodes = overlay.NodeNames(u.IngressNodes)
	if f.everyNode {
		if len(u.IngressNodes) > 0 {
			return u, usagef(cmd, "cannot use both --ingress-node and --ingress-all-nodes")
		}
		u.IngressNodes = []string{}
	}

	if f.selectNone {
		if len(f.selector) > 0 {
			return u, usagef(cmd, "cannot use both --selector and --no-selector")
		}
		u.Selector = map[string]string{}
	}

	if u.Policy, err = f.balancing.update(); err != nil {
		return u, usage(cmd, err)
	}
	check, err := f.health.health(cmd)
	if err != nil {
		return u, err
	}
	if cmd.Flags().Changed("health") {
		u.Health = &check
	}
	return u, usage(cmd, u.Validate())
}
