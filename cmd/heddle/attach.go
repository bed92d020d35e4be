package main

import (
	"net/netip"
	"path/filepath"
	"slices"
	"strings"

	"github.com/spf13/cobra"

	"github.com/heddle-net/heddle/overlay"
	"github.com/heddle-net/heddle/overlay/local"
)

func attachCmd(c *cli) *cobra.Command {
	var f attachFlags
	var quiet bool
	cmd := &cobra.Command{
		Use: "attach NAME --network NETWORK", Short: "Give a workload a place in a network",
		Args: func(cmd *cobra.Command, args []string) error {
			if f.r.Host && len(args) > 0 && strings.Contains(args[0], "://") {
				return usagef(cmd, "--host of attach is the host as a workload; write -H %s",
					args[0])
			}
			if len(args) == 0 && f.r.Container.ID != "" {
				return nil // the container's name
			}
			return oneArg("NAME")(cmd, args)
		},
		Long: `Give the workload NAME a place in a network: an interface with addresses in its network
namespace. A workload that is attached already gets a further interface where it is; else,
without --netns, --pid or --host, heddle makes the namespace /run/netns/NAME and removes it
at detach. When attach has returned, the other nodes of the network know the workload.

Repeat --network to attach several networks; if one fails, none is added. Each --ip and --ip6
applies to the network that contains the address, and --publish to the network that provides
the default route.

A container of Docker or Podman (--container) stays attached until it is removed: each time it
starts it has the same addresses again. Without NAME the workload has the container's name.

A virtual machine (--tap) gets a tap on this host, and its addresses by DHCP. Its card must have
the MAC that is printed. One of that name on another node is taken over, with its addresses.`,
		Example: `  heddle attach web --network blue
  heddle attach db --network blue --pid 4711 --ip 10.64.0.7
  heddle attach proxy --network front --network back
  heddle attach --container web --network blue
  heddle attach vm1 --network blue --tap tap0`,
	}
	f.add(cmd)
	tapFlags(cmd.Flags(), &f.r.Tap)
	word(cmd.Flags(), &f.r.Container.ID, "container", "name|id",
		"running container of Docker or Podman that is the workload", nonEmpty)
	cmd.Flags().BoolVar(&f.r.Host, "host", false,
		"the host itself is the workload: it gets the interface")
	c.target.hostLetter(cmd.Flags())
	cmd.Flags().BoolVarP(&quiet, "quiet", "q", false, "print the endpoint's ID alone")
	cmd.RunE = func(cmd *cobra.Command, args []string) error {
		requests, err := f.requests(c, cmd, strings.Join(args, ""))
		if err == nil && (f.r.Netns != "" || f.r.PID != 0) {
			err = c.target.needsHost("attach with --netns or --pid")
		}
		if err != nil {
			return err
		}
		attached, err := c.attachAll(cmd, requests)
		for _, e := range attached {
			if quiet {
				c.printf("%s\n", e.ID)
			} else {
				c.printf("%s\n", endpointLine(e))
			}
		}
		return err
	}
	return cmd
}

// attachFlags are the flags that attach, run and network connect share.
type attachFlags struct {
	r         overlay.AttachRequest
	networks  []string
	ips, ips6 []netip.Addr
	labels    []pair[string]
	publish   [][]overlay.Publish
	health    healthFlags
	command   string // of the health
}

func (f *attachFlags) add(cmd *cobra.Command) {
	fs := cmd.Flags()
	repeated(fs, &f.networks, "network", "network", "network to attach to, by name or ID; required",
		trimmed(nonEmpty))
	f.addPlace(cmd)
	word(fs, &f.r.Netns, "netns", "path|name",
		"namespace of the workload; a name is of one in /run/netns", parseNetns)
	fs.IntVar(&f.r.PID, "pid", 0, "process `id` whose namespace is the workload's")
}

// addPlace adds the flags that say what a workload's place in a network is like.
func (f *attachFlags) addPlace(cmd *cobra.Command) {
	fs := cmd.Flags()
	repeated(fs, &f.ips, "ip", "ip", "IPv4 address, one for each network; default a free one",
		trimmed(overlay.ParseAddr))
	repeated(fs, &f.ips6, "ip6", "ip", "IPv6 address, one for each network; default a free one",
		trimmed(overlay.ParseAddr))
	word(fs, &f.r.MAC, "mac", "mac", "MAC address; default a random one", parseMAC)
	wordList(fs, &f.r.Aliases, "alias", "name", "further name of the workload in the network",
		parseAlias)
	word(fs, &f.r.Service, "service", "name", "service that the workload belongs to",
		parseName("service"))
	repeated(fs, &f.labels, "label", "key=value", "label", parseLabel)
	repeatedP(fs, &f.publish, "publish", "p",
		"port",
		"port of this host that leads to the workload, as [IP:]8080:80["+overlay.ProtocolForm+
			"]; 80 alone takes a free one of the host's; ranges as 8080-8082:80-82",
		each(parseWorkloadPublish))
	allowFlags(fs, &f.r.Allow, "",
		"further address that the workload may take by itself, as keepalived does; the network allows it",
		"subnet of those for whom the workload routes, as a VPN's gateway does; the network allows it")
	f.health.add(fs, "tcp|http:/path",
		"probe the workload itself, instead of as its service asks: it takes a connection, or answers GET with 200 to 399", parseHealth)
	parsed(fs, &f.command, "health-cmd", "command", "probe by a shell's command line that ends with 0, in the workload's namespace as root; only root may ask for it", nonEmpty)
	word(fs, &f.r.IfName, "ifname", "name",
		"name of the interface; default the first free of eth0, eth1, …", nonEmpty)
	fs.IntVar(&f.r.GwPriority, "gw-priority", 0, "of several networks the default route goes through the one with the highest `number`, then through the first by name")
}

// request returns the request for a single network.
func (f *attachFlags) request(cmd *cobra.Command, name string) (overlay.AttachRequest, error) {
	f.r.Name, f.r.Labels, f.r.Publish = name, toMap(f.labels),
		overlay.Singly(slices.Concat(f.publish...))
	f.r.Network, f.r.IP, f.r.IP6 = lastOf(f.networks), lastOf(f.ips), lastOf(f.ips6)
	if f.r.Network == "" {
		return f.r, usagef(cmd, "%s needs a network; add --network, `heddle network ls` lists them",
			verb(cmd))
	}
	if cmd.Flags().Changed("pid") && f.r.PID <= 0 {
		return f.r, usagef(cmd, "--pid %d is no process", f.r.PID)
	}
	if f.command != "" {
		if f.health.h.Kind != "" {
			return f.r, usagef(cmd,
				"--health and --health-cmd are two ways to probe; use one of them")
		}
		f.health.h.Kind, f.health.h.Command = overlay.HealthCmd, f.command
	}
	var err error
	if f.r.Health, err = f.health.health(cmd); err != nil {
		return f.r, err
	}
	return f.r, usage(cmd, f.r.Validate())
}

func parseNetns(option, s string) (string, error) {
	s, err := nonEmpty(option, s)
	if err != nil {
		return "", err
	}
	if !strings.Contains(s, "/") {
		return "/run/netns/" + s, nil
	}
	// The daemon has another working directory.
	return filepath.Abs(s)
}

// attach makes the endpoint, and tells what may keep it from others.
func (c *cli) attach(cmd *cobra.Command, r overlay.AttachRequest) (overlay.Endpoint, error) {
	reply, err := send(c, cmd, (*local.Client).Attach, r)
	for _, node := range reply.Silent {
		c.note("warning: node %s has not acknowledged %s yet; until it does, it may not reach it",
			node, r.Name)
	}
	if reply.MovedFrom != "" {
		c.note("%s was taken over from node %s", r.Name, reply.MovedFrom)
	}
	for _, w := range reply.Warnings {
		c.note("warning: %s", w)
	}
	if reply.UnknownService {
		c.warnUnknownService(cmd, reply.Endpoint)
	}
	return reply.Endpoint, err
}

// endpointLine is what attach prints: name, addresses, interface and published ports.
func endpointLine(e overlay.Endpoint) string {
	s := e.Name
	for _, p := range []netip.Prefix{e.IPv4, e.IPv6} {
		if p.IsValid() {
			s += "  " + p.String()
		}
	}
	if e.Interface != "" {
		s += "  " + e.Interface
	}
	switch {
	case e.VM:
		s += " for MAC " + e.MAC.String()
	case e.Namespace == "":
		s += " on this host"
	default:
		s += " in " + e.Namespace
	}
	if len(e.Publish) > 0 {
		s += "  " + published(publishRows(e.Publish))
	}
	return s
}

func parseAlias(_, s string) (string, error) { return s, overlay.ValidateAlias(s) }
