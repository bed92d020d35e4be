package main

import (
	"fmt"
	"net/netip"
	"slices"
	"strings"

	"github.com/spf13/cobra"
	"github.com/spf13/pflag"

	"github.com/heddle-net/heddle/overlay"
)

// networkFlags holds the flags of `network create` and `network update` that do not map directly to a
// field of the spec.
type networkFlags struct {
	subnets   []netip.Prefix
	gateways  []netip.Addr
	ranges    []netip.Prefix
	aux       []pair[netip.Addr]
	labels    []pair[string]
	options   []pair[string]
	parents   []pair[string]
	ipam      []pair[string]
	scope     string
	multicast multicastFlags
	notes     []string // how ambiguous flag values were interpreted
}

func (f *networkFlags) addIPAMFlags(fs *pflag.FlagSet, to *overlay.IPAM) {
	fs.StringVar(&to.Driver, "ipam-driver", "",
		"`name` of a Docker IPAM plugin that allocates subnets and addresses; node-local networks only (default: built-in)")
	repeatedFlag(fs, &f.ipam, "ipam-opt", "key=value", "option for the IPAM plugin", parseOption)
}

func networkCreateCmd(c *cli) *cobra.Command {
	spec := overlay.NetworkSpec{}
	var f networkFlags
	var quiet bool
	cmd := &cobra.Command{
		Use: "create NAME", Short: "Create a network", Args: oneArg("NAME"),
		Long: `Create a network and print its ID.

The default driver, overlay, creates a network that spans the cluster. Without
--subnet, its subnets are allocated from the cluster's address pools.

A bridge network is local to this node, works without a cluster, and gets its
subnets from the node's own pools. A macvlan network puts workloads directly on
the segment of a host interface, so give that segment's subnet with --subnet.
With --scope cluster, one definition creates such a network on every node, and
addresses are unique across nodes.

Each --gateway, --ip-range and --aux-address applies to the --subnet that
contains it.`,
		Example: `  heddle network create blue --ipv6
  heddle network create green --subnet 10.20.0.0/16 --gateway 10.20.0.1
  heddle network create here -d bridge
  heddle network create lan -d macvlan -o parent=eth0 --subnet 192.168.1.0/24 --gateway 192.168.1.1 --ip-range 192.168.1.192/27
  heddle network create lan -d macvlan --scope cluster --parent node1=eth0 --parent 'en*' --subnet 192.168.1.0/24`,
	}

	f.addCreateFlags(cmd.Flags(), &spec)
	cmd.Flags().BoolVarP(&quiet, "quiet", "q", false, "print only the network ID, without notes on stderr")
	addIfNotExists(cmd, "network")

	cmd.RunE = func(cmd *cobra.Command, args []string) error {
		spec.Name = args[0]
		if err := f.fill(&spec); err != nil {
			return usage(cmd, err)
		}
		row, created, err := networkCreation(spec).run(c, cmd)
		if err != nil {
			return err
		}

		c.printf("%s\n", row.ID)
		for _, n := range slices.Concat(f.notes, row.Notes) {
			if created && !quiet {
				c.note("note: %s", n)
			}
		}
		return nil
	}
	return cmd
}

// addCreateFlags adds the flags of `network create`. Some are stored in spec directly, and the others by
// fill.
func (f *networkFlags) addCreateFlags(fs *pflag.FlagSet, spec *overlay.NetworkSpec) {
	fs.StringVarP(&spec.Driver, "driver", "d", overlay.DriverOverlay,
		"driver `name`: overlay (cluster-wide), or bridge, macvlan, ipvlan, host, none or a Docker network plugin (node-local)")
	fs.StringVar(&f.scope, "scope", "", "`scope` of the network: node or cluster (default: depends on the driver)")
	repeatedFlagP(fs, &f.options, "opt", "o", "key=value",
		"driver option: mtu; icc=false to isolate workloads on a bridge network; parent (eth0, or eth0.10 for a VLAN), mode and flag for macvlan and ipvlan; Docker's option names also work",
		parseOption)
	f.addParentFlag(fs)

	fs.BoolVar(&spec.IPv4, "ipv4", true, "enable IPv4")
	fs.BoolVar(&spec.IPv6, "ipv6", false, "enable IPv6; implied by an IPv6 --subnet")
	f.addSubnetFlags(fs)
	f.addIPAMFlags(fs, &spec.IPAM)
	allowFlags(fs, &spec.Allow, "",
		"IP in a subnet that workloads may use as an additional address, with attach --allow-address",
		"external subnet that workloads may route for, with attach --allow-source")

	fs.BoolVar(&spec.Internal, "internal", false, "create an internal network, with no route to the outside")
	fs.BoolVar(&spec.Encrypted, "encrypted", false, "encrypt traffic between nodes with WireGuard")
	f.multicast.add(fs, "carry multicast and broadcast between the nodes of an overlay network")
	repeatedFlag(fs, &f.labels, "label", "key=value", "set a label on the network", parseLabel)
	fs.Bool("attachable", true, "ignored, for compatibility with Docker: every network is attachable")
}

// addSubnetFlags adds the flags that define a network's subnets.
func (f *networkFlags) addSubnetFlags(fs *pflag.FlagSet) {
	listFlag(fs, &f.subnets, "subnet", "cidr", "IPv4 or IPv6 subnet in CIDR notation", overlay.ParsePrefix)
	listFlag(fs, &f.gateways, "gateway", "ip",
		"gateway for a subnet; its first address if omitted", overlay.ParseAddr)
	listFlag(fs, &f.ranges, "ip-range", "cidr",
		"allocate workload addresses from this range of a subnet", overlay.ParsePrefix)
	listFlag(fs, &f.aux, "aux-address", "name=ip", "reserve an address of a subnet so that no workload gets it",
		parseAux)
}

// allowFlags adds --allow-address and --allow-source, with suffix appended to both names. address
// and source are their help texts.
func allowFlags(fs *pflag.FlagSet, to *overlay.Allowance, suffix, address, source string) {
	listFlag(fs, &to.Addresses, "allow-address"+suffix, "ip", address, overlay.ParseAddr)
	listFlag(fs, &to.Sources, "allow-source"+suffix, "cidr", source, overlay.ParsePrefix)
}

// fill completes the spec from the flags.
func (f *networkFlags) fill(s *overlay.NetworkSpec) error {
	f.scope = strings.TrimSpace(f.scope)
	s.Driver = strings.TrimSpace(s.Driver)
	s.IPAM.Driver = strings.TrimSpace(s.IPAM.Driver)
	switch {
	case f.scope != "" && f.scope != overlay.ScopeNode && f.scope != overlay.ScopeCluster:
		return fmt.Errorf("invalid --scope %q: use node or cluster", f.scope)
	case f.scope == overlay.ScopeNode && s.Driver == overlay.DriverOverlay:
		return fmt.Errorf("an overlay network cannot have --scope node; omit --scope, or use -d bridge")
	}

	s.Shared = f.scope == overlay.ScopeCluster && s.Driver != overlay.DriverOverlay
	s.IPv4 = s.IPv4 && !s.HasNoLinks()
	s.Labels = toMap(f.labels)
	s.Options = toMap(f.options)
	s.IPAM.Options = toMap(f.ipam)
	if s.IPAM.Driver == "default" { // Docker's name for the built-in driver
		s.IPAM.Driver = ""
	}

	if !s.HasPluginDriver() {
		if v, ok := s.Options[encryptedOption]; ok {
			s.Encrypted = v != "false"
			delete(s.Options, encryptedOption)
		}
		s.Options = overlay.Plain(s.Driver, s.Options)
	}

	if err := f.setSubnets(s); err != nil {
		return err
	}
	f.setParents(s)

	var err error
	if *s, err = f.multicast.update().Apply(*s); err != nil {
		return err
	}
	return s.ValidateNew()
}

// setParents sets the parent interfaces. A node-local network stores its parent as a driver option,
// and a cluster-scoped one in Parents, whichever of --parent and Docker's `-o parent` was used.
func (f *networkFlags) setParents(s *overlay.NetworkSpec) {
	s.Parents = toMap(f.parents)
	fromFlag, fromOption := s.Parents[overlay.OtherNodes], s.Options[parentOption]
	switch {
	case !s.Shared && fromFlag != "" && len(s.Parents) == 1 && fromOption == "":
		if s.Options == nil {
			s.Options = map[string]string{}
		}
		s.Options[parentOption] = fromFlag
		s.Parents = nil
	case s.Shared && fromOption != "" && fromFlag == "":
		if s.Parents == nil {
			s.Parents = overlay.Parents{}
		}
		s.Parents[overlay.OtherNodes] = fromOption
		delete(s.Options, parentOption)
	}
}

const (
	parentOption    = "parent"
	encryptedOption = "encrypted" // Docker's form of --encrypted
)

func (f *networkFlags) addParentFlag(fs *pflag.FlagSet) {
	listFlag(fs, &f.parents, "parent", "[node=]interface",
		"parent interface of a macvlan network, for one node or for all others; the latter may be a pattern such as en*", parseParent)
}

func parseParent(option, s string) (pair[string], error) {
	node, link, hasNode := strings.Cut(s, "=")
	if !hasNode {
		node, link = overlay.OtherNodes, s
	}
	if node == "" || link == "" {
		return pair[string]{}, overlay.Errorf(overlay.Invalid,
			"invalid %s %q: expected an interface such as eth0 or node1=eth0", option, s)
	}
	return pair[string]{node, link}, nil
}

// setSubnets adds the subnets to s, with their gateways, ranges and auxiliary addresses.
func (f *networkFlags) setSubnets(s *overlay.NetworkSpec) error {
	for _, p := range f.subnets {
		s.Subnets = append(s.Subnets, overlay.Subnet{Prefix: p})
		s.IPv6 = s.IPv6 || p.Addr().Is6()
	}

	for _, a := range f.gateways {
		subnet, err := f.subnetOf(s, "--gateway", a, a)
		if err != nil {
			return err
		}
		if subnet.Gateway.IsValid() {
			return fmt.Errorf("--gateway %s and %s are both in subnet %s; give only one per subnet",
				subnet.Gateway, a, subnet.Prefix)
		}
		subnet.Gateway = a
	}

	for _, given := range f.ranges {
		ipRange := given.Masked()
		if ipRange != given {
			f.notes = append(f.notes, fmt.Sprintf("--ip-range %s was interpreted as %s", given, ipRange))
		}
		subnet, err := f.subnetOf(s, "--ip-range", ipRange, ipRange.Addr())
		if err != nil {
			return err
		}
		if subnet.Range.IsValid() {
			return fmt.Errorf("--ip-range %s and %s are both in subnet %s; give only one per subnet",
				subnet.Range, ipRange, subnet.Prefix)
		}
		subnet.Range = ipRange
	}

	for _, aux := range f.aux {
		subnet, err := f.subnetOf(s, "--aux-address", aux.value, aux.value)
		if err != nil {
			return err
		}
		if subnet.Aux == nil {
			subnet.Aux = map[string]netip.Addr{}
		}
		subnet.Aux[aux.key] = aux.value
	}
	return nil
}

// subnetOf returns the subnet that contains a. flag and what are used in the error.
func (f *networkFlags) subnetOf(
	s *overlay.NetworkSpec, flag string, what fmt.Stringer, a netip.Addr,
) (*overlay.Subnet, error) {
	for i := range s.Subnets {
		if s.Subnets[i].Prefix.Contains(a) {
			return &s.Subnets[i], nil
		}
	}
	return nil, fmt.Errorf("%s %s is not in any of the given subnets; add a --subnet that contains it",
		flag, what)
}
