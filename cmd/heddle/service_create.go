package main

import (
	"cmp"
	"net/netip"
	"slices"

	"github.com/spf13/cobra"
	"github.com/spf13/pflag"

	"github.com/heddle-net/heddle/overlay"
	"github.com/heddle-net/heddle/overlay/naming"
	"github.com/heddle-net/heddle/overlay/policy"
	"github.com/heddle-net/heddle/overlay/portspec"
)

const publishHelp = "as 8080:80[" + overlay.ProtocolForm +
	"] or published=8080,target=80,protocol=tcp,mode=ingress|local,host_ip=IP; accepts ranges such as 8080-8082:80-82, and picks a free port if the published one is omitted"

// serviceFlags are the flags that describe a new service.
type serviceFlags struct {
	req              overlay.ServiceRequest
	ports            [][]overlay.ServicePort
	publish          [][]overlay.Publish
	selector, labels []pair[string]
	health           healthFlags
	balancing        balancingFlags
}

func (f *serviceFlags) add(fs *pflag.FlagSet) {
	trimmedFlag(fs, &f.req.Network, "network", "network",
		"network to create the service in, by name or ID (required)", nonEmpty)

	repeatedFlag(fs, &f.ports, "port", "port",
		"port of the virtual IP, as [name:]80[:8080]["+overlay.ProtocolForm+
			"], where 8080 is the backends' port; all ports if omitted",
		commaList(portspec.ServicePort))
	listFlag(fs, &f.req.VIPs, "vip", "ip",
		"virtual IP, at most one per address family; allocated automatically if omitted", overlay.ParseAddr)
	f.req.Mode = overlay.ModeVIP
	trimmedFlag(fs, &f.req.Mode, "endpoint-mode", "vip|dnsrr",
		"what the service's DNS name resolves to: a virtual IP (vip) or the backends' addresses (dnsrr) (default vip)",
		parseEndpointMode)

	listFlag(fs, &f.req.Aliases, "alias", "name",
		"additional DNS name, such as shop.example.com or '*.example.com'", naming.ParseAlias)
	listFlag(fs, &f.req.External, "external", "ip",
		"resolve to this address outside the network, instead of to backends", overlay.ParseAddr)

	repeatedFlag(fs, &f.selector, "selector", "key=value",
		"use the workloads that have all of these labels as backends", parseLabel)
	f.health.add(fs, "tcp|http:/path",
		"health check for the backends: a TCP connect, or an HTTP GET that returns 200 to 399",
		parseHealth)

	repeatedFlagP(fs, &f.publish, "publish", "p", "port",
		"publish a port on the nodes, "+publishHelp, portspec.ServicePublish)
	listFlag(fs, &f.req.IngressNodes, "ingress-node", "node",
		"open the ingress ports only on this node, by name; every node if omitted", parseNodeName)
	f.balancing.add(fs)
	repeatedFlag(fs, &f.labels, "label", "key=value", "set a label on the service", parseLabel)
}

// request builds the request from the parsed flags.
func (f *serviceFlags) request(cmd *cobra.Command, name string) (overlay.ServiceRequest, error) {
	r := f.req
	r.Name = name
	r.Ports = slices.Concat(f.ports...)
	r.Publish = overlay.Singly(slices.Concat(f.publish...))
	r.Selector = toMap(f.selector)
	r.Labels = toMap(f.labels)
	r.Aliases = slices.Compact(slices.Sorted(slices.Values(r.Aliases)))
	r.IngressNodes = overlay.NodeNames(r.IngressNodes)
	r.External = distinctAddrs(r.External)
	if r.IsExternal() && !cmd.Flags().Changed("endpoint-mode") {
		r.Mode = overlay.ModeDNSRR
	}
	if r.Network == "" {
		return r, usagef(cmd,
			"service create requires --network; run `heddle network ls` to list networks")
	}

	balancing, err := f.balancing.update()
	if err != nil {
		return r, usage(cmd, err)
	}
	r.Policy = balancing.Apply(r.Policy)
	if r.Health, err = f.health.health(cmd); err != nil {
		return r, err
	}

	r.ServiceSpec = r.WithProbePort()
	if err := r.Validate(); err != nil {
		return r, usage(cmd, err)
	}
	return r, nil
}

func parseNodeName(_, s string) (string, error) { return s, overlay.ValidateName("node", s) }

func distinctAddrs(all []netip.Addr) []netip.Addr {
	return slices.Compact(slices.SortedFunc(slices.Values(all), netip.Addr.Compare))
}

func serviceCreateCmd(c *cli) *cobra.Command {
	var f serviceFlags
	var quiet bool
	cmd := &cobra.Command{
		Use: "create NAME --network NETWORK", Short: "Create a service",
		Args: oneArg("NAME"),
		Long: `Create a service in a network and print its ID. Its backends are the workloads
that were attached with --service NAME, and those that have all the labels in
--selector.

By default, the service's DNS name resolves to a virtual IP that load-balances
across the healthy backends. With --endpoint-mode dnsrr, it resolves to their
addresses. Without --port, the virtual IP forwards all ports. With --port, it
forwards those ports and the targets of the published ports.

A port published in ingress mode is open on every node (routing mesh), or on
those named with --ingress-node. In local mode, which Docker calls host, it is
open only on nodes that run a backend. Both modes preserve the client's source
IP.

With --external, the service is only a DNS name for fixed addresses, such as a
database outside the cluster. It has no backends, and heddle does not check it.`,
		Example: `  heddle service create web --network blue -p 8080:80
  heddle service create shop --network blue --port 80:8080 --health http:/ready
  heddle service create dns --network blue --port 53/udp --port 53/tcp --publish 53:53/udp
  heddle service create proxy --network blue --alias '*.example.com'
  heddle service create db --network blue --external 192.0.2.10`,
	}

	f.add(cmd.Flags())
	cmd.Flags().BoolVarP(&quiet, "quiet", "q", false, "print only the service ID, without notes on stderr")
	addIfNotExists(cmd, "service")

	cmd.RunE = func(cmd *cobra.Command, args []string) error {
		r, err := f.request(cmd, args[0])
		if err != nil {
			return err
		}
		row, created, err := serviceCreation(r).run(c, cmd)
		if err != nil {
			return err
		}

		c.printf("%s\n", row.ID)
		if created && !quiet {
			c.noteService(row)
			c.noteBalancing(row, f.balancing.given)
		}
		return nil
	}
	return cmd
}

func parseEndpointMode(option, s string) (overlay.EndpointMode, error) {
	switch m := overlay.EndpointMode(s); m {
	case overlay.ModeVIP, overlay.ModeDNSRR:
		return m, nil
	}
	return "", overlay.Errorf(overlay.Invalid, "invalid %s %q: use vip or dnsrr", option, s)
}

// noteService prints a service's virtual IPs and published ports, which the managers may have
// chosen, and warns about ports that other processes already use.
func (c *cli) noteService(s overlay.ServiceRow) {
	if len(s.VIPs) > 0 {
		c.note("note: %s has the virtual IP %s", s.Name, joinCell(s.VIPs))
	}
	if s.PublishClosed {
		c.warnEach([]string{policy.InternalPortsWarning(s.Network, s.Name, s.Publish)})
		return
	}

	if len(s.Publish) > 0 {
		c.note("note: %s is published at %s", s.Name, publishedCell(newServiceRow(s)))
	}
	c.warnPortsInUse(s.Kept)
}

// warnPortsInUse prints one warning for each port that host processes keep. kept is sorted by port.
func (c *cli) warnPortsInUse(kept []overlay.KeptPort) {
	var processes []string
	for i, k := range kept {
		process := cmp.Or(k.Program, "a process") + " on node " + k.Node
		if k.At.IsValid() {
			process += " at " + k.At.String()
		}
		processes = append(processes, process)

		lastOfPort := i+1 == len(kept) || kept[i+1].Port != k.Port || kept[i+1].Proto != k.Proto
		if lastOfPort {
			c.note("warning: port %d/%s remains in use by %s", k.Port, k.Proto, overlay.Several(processes))
			processes = nil
		}
	}
}
