package main

import (
	"cmp"
	"slices"

	"github.com/spf13/cobra"
	"github.com/spf13/pflag"

	"github.com/heddle-net/heddle/overlay"
	"github.com/heddle-net/heddle/overlay/local"
)

const publishHelp = "as 8080:80[" + overlay.ProtocolForm +
	"] or published=8080,target=80,protocol=tcp,mode=ingress|local,host_ip=IP; without a published port a free one is taken; ranges as 8080-8082:80-82"

// serviceFlags are the flags that describe a new service.
type serviceFlags struct {
	r                overlay.ServiceRequest
	ports            [][]overlay.ServicePort
	publish          [][]overlay.Publish
	selector, labels []pair[string]
	health           healthFlags
	policy           policyFlags
}

func (f *serviceFlags) add(fs *pflag.FlagSet) {
	word(fs, &f.r.Network, "network", "network",
		"network of the service, by name or ID (required)", nonEmpty)
	repeated(fs, &f.ports, "port", "port", "port of the service's addresses as [name:]80[:8080]["+
		overlay.ProtocolForm+"]; the second is where the workloads listen; default all ports",
		each(parseServicePort))
	wordList(fs, &f.r.VIPs, "vip", "ip",
		"address of the service, one of each family; default free ones", overlay.ParseAddr)
	f.r.Mode = overlay.ModeVIP
	word(fs, &f.r.Mode, "endpoint-mode", "vip|dnsrr",
		"what the name stands for: an address of the service's own, or those of its workloads; default vip", parseEndpointMode)
	repeated(fs, &f.selector, "selector", "key=value",
		"label of the workloads that belong to it; of several all", parseLabel)
	f.health.add(fs, "tcp|http:/path",
		"probe what is behind it: it takes a connection, or answers GET with 200 to 399",
		parseHealth)
	repeatedP(fs, &f.publish, "publish", "p", "port",
		"host port to forward to the service, "+publishHelp, parseServicePublish)
	f.policy.add(fs)
	repeated(fs, &f.labels, "label", "key=value", "label of the service", parseLabel)
}

// request is what the flags ask for, once they are parsed.
func (f *serviceFlags) request(cmd *cobra.Command, name string) (overlay.ServiceRequest, error) {
	r := f.r
	r.Name, r.Ports = name, slices.Concat(f.ports...)
	r.Publish = overlay.Singly(slices.Concat(f.publish...))
	r.Selector, r.Labels = toMap(f.selector), toMap(f.labels)
	if r.Network == "" {
		return r, usagef(cmd,
			"service create needs a network; add --network, `heddle network ls` lists them")
	}
	policy, err := f.policy.update()
	if err != nil {
		return r, usage(cmd, err)
	}
	r.Policy = policy.Apply(r.Policy)
	if r.Health, err = f.health.health(cmd); err != nil {
		return r, err
	}
	r.ServiceSpec = r.WithProbePort()
	if err := r.Validate(); err != nil {
		return r, usage(cmd, err)
	}
	return r, nil
}

func serviceCreate(c *cli) *cobra.Command {
	var f serviceFlags
	var quiet bool
	cmd := &cobra.Command{
		Use: "create NAME --network NETWORK", Short: "Make a service and print its ID",
		Args: oneArg("NAME"),
		Long: `Make a service in a network and print its ID. Behind it is what was attached with --service
NAME, and what has all labels of --selector. Its name, and with --endpoint-mode vip its
addresses, lead to those of them that are healthy. A port published as ingress is on every
node; local (or host, Docker's word) is on nodes where a backend runs. Either way backends
see the client's address.

Without --port, the virtual IP forwards all ports. With --port, it forwards those ports and
the targets of the published ports.`,
		Example: `  heddle service create web --network blue -p 8080:80
  heddle service create shop --network blue --port 80:8080 --health http:/ready
  heddle service create dns --network blue --port 53/udp --port 53/tcp --publish 53:53/udp`,
	}
	f.add(cmd.Flags())
	cmd.Flags().BoolVarP(&quiet, "quiet", "q", false, "print the ID alone, without notes on stderr")
	cmd.RunE = func(cmd *cobra.Command, args []string) error {
		r, err := f.request(cmd, args[0])
		if err != nil {
			return err
		}
		row, err := send(c, cmd, (*local.Client).CreateService, r)
		if err != nil {
			return err
		}
		c.printf("%s\n", row.ID)
		if !quiet {
			c.noteService(row)
			notePolicy(c, row, f.policy.u)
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
	return "", overlay.Errorf(overlay.Invalid, "%s %q is unknown; use vip or dnsrr", option, s)
}

// noteService says where a service is, which the managers have chosen in part.
func (c *cli) noteService(s overlay.ServiceRow) {
	if len(s.VIPs) > 0 {
		c.note("note: %s has the address %s", s.Name, listed(s.VIPs))
	}
	if len(s.Publish) > 0 {
		c.note("note: %s is published at %s", s.Name, published(publishRows(s.Publish)))
	}
	var by []string
	for i, k := range s.Kept { // in the order of their ports
		who := cmp.Or(k.Program, "a program") + " on node " + k.Node
		if k.At.IsValid() {
			who += " at " + k.At.String()
		}
		by = append(by, who)
		if i+1 == len(s.Kept) || s.Kept[i+1].Port != k.Port || s.Kept[i+1].Proto != k.Proto {
			c.note("warning: port %d/%s stays with %s", k.Port, k.Proto, overlay.Several(by))
			by = nil
		}
	}
}
