package main

import (
	"fmt"
	"net/netip"
	"slices"
	"strings"

	"github.com/spf13/cobra"
	"github.com/spf13/pflag"

	"github.com/heddle-net/heddle/overlay"
	"github.com/heddle-net/heddle/overlay/local"
)

// createFlags are the flags of `network create` that need putting together.
type createFlags struct {
	subnets  []netip.Prefix
	gateways []netip.Addr
	ranges   []netip.Prefix
	aux      []pair[netip.Addr]
	labels   []pair[string]
	options  []pair[string]
	parents  []pair[string]
	ipam     []pair[string]
	scope    string
	notes    []string // what flags were taken for that can be read in two ways
}

func (f *createFlags) ipamFlags(fs *pflag.FlagSet, to *overlay.IPAM) {
	fs.StringVar(&to.Driver, "ipam-driver", "", "`name` of a Docker IPAM plugin that gives subnets and addresses, for a network of this node alone; default heddle")
	repeated(fs, &f.ipam, "ipam-opt", "key=value", "option of the IPAM plugin's own", parseOption)
}

func networkCreate(c *cli) *cobra.Command {
	s := overlay.NetworkSpec{}
	var f createFlags
	var quiet, attachable bool
	cmd := &cobra.Command{
		Use: "create NAME", Short: "Make a network and print its ID", Args: oneArg("NAME"),
		Long: `Make a network and print its ID. Subnets that are not named come from the cluster's pools, those
of a bridge network, which is this node's own and needs no cluster, from the node's own. A macvlan
network puts workloads on the segment of a link of this host: name the subnet that is there.
With --scope cluster, one definition gives each node such a network, and no two the same address.
A --gateway, --ip-range or --aux-address belongs to the --subnet that contains it.`,
		Example: `  heddle network create blue --ipv6
  heddle network create green --subnet 10.20.0.0/16 --gateway 10.20.0.1
  heddle network create here -d bridge
  heddle network create lan -d macvlan -o parent=eth0 --subnet 192.168.1.0/24 --gateway 192.168.1.1 --ip-range 192.168.1.192/27
  heddle network create lan -d macvlan --scope cluster --parent node1=eth0 --parent 'en*' --subnet 192.168.1.0/24`,
	}
	fs := cmd.Flags()
	fs.StringVarP(&s.Driver, "driver", "d", overlay.DriverOverlay,
		"driver `name`: overlay, of the cluster; bridge, macvlan, ipvlan, host, none or a Docker network plugin's, of this node alone")
	fs.StringVar(&f.scope, "scope", "", "`scope`, node or cluster; default the driver's")
	f.parentFlag(fs)
	f.addressFlags(fs)
	allowFlags(fs, &s.Allow, "",
		"address of a subnet that workloads can have beside their own, by attach --allow-address",
		"subnet outside of the network for which workloads can route, by attach --allow-source")
	f.ipamFlags(fs, &s.IPAM)
	fs.BoolVar(&s.Internal, "internal", false, "give workloads no route out of the network")
	fs.BoolVar(&s.IPv4, "ipv4", true, "give it an IPv4 subnet")
	fs.BoolVar(&s.IPv6, "ipv6", false, "give it an IPv6 subnet; an IPv6 --subnet implies it")
	repeated(fs, &f.labels, "label", "key=value", "label", parseLabel)
	repeatedP(fs, &f.options, "opt", "o", "key=value",
		"driver option: mtu; icc=false keeps workloads of a bridge network apart; parent=eth0, or eth0.10 for a VLAN, is what a macvlan or ipvlan network stands on, mode and flag how; Docker's names of them will do", parseOption)
	fs.BoolVar(&attachable, "attachable", true,
		"accepted for Docker's sake; every network is attachable")
	fs.BoolVar(&s.Encrypted, "encrypted", false, "encrypt what travels between nodes, by WireGuard")
	fs.BoolVarP(&quiet, "quiet", "q", false, "print the ID alone, without notes on stderr")
	cmd.RunE = func(cmd *cobra.Command, args []string) error {
		s.Name = args[0]
		if err := f.fill(&s); err != nil {
			return usage(cmd, err)
		}
		row, err := send(c, cmd, (*local.Client).CreateNetwork, s)
		if err != nil {
			return err
		}
		c.printf("%s\n", row.ID)
		for _, n := range slices.Concat(f.notes, row.Notes) {
			if !quiet {
				c.note("note: %s", n)
			}
		}
		return nil
	}
	return cmd
}

// addressFlags are those that say what a network's subnets are.
func (f *createFlags) addressFlags(fs *pflag.FlagSet) {
	wordList(fs, &f.subnets, "subnet", "cidr", "subnet, IPv4 or IPv6", overlay.ParsePrefix)
	wordList(fs, &f.gateways, "gateway", "ip",
		"gateway address of a subnet; default its first address", overlay.ParseAddr)
	wordList(fs, &f.ranges, "ip-range", "cidr",
		"part of a subnet that workloads get addresses from", overlay.ParsePrefix)
	wordList(fs, &f.aux, "aux-address", "name=ip", "address of a subnet that no workload gets",
		parseAux)
}

// allowFlags are --allow-address and --allow-source, with something behind, and with their helps.
func allowFlags(fs *pflag.FlagSet, to *overlay.Allowance, behind, address, source string) {
	wordList(fs, &to.Addresses, "allow-address"+behind, "ip", address, overlay.ParseAddr)
	wordList(fs, &to.Sources, "allow-source"+behind, "cidr", source, overlay.ParsePrefix)
}

// fill completes the spec from the flags.
func (f *createFlags) fill(s *overlay.NetworkSpec) error {
	for _, name := range []*string{&f.scope, &s.Driver, &s.IPAM.Driver} {
		*name = strings.TrimSpace(*name)
	}
	switch {
	case f.scope != "" && f.scope != overlay.ScopeNode && f.scope != overlay.ScopeCluster:
		return fmt.Errorf("--scope %q is unknown; use node or cluster", f.scope)
	case f.scope == overlay.ScopeNode && s.Driver == overlay.DriverOverlay:
		return fmt.Errorf("an overlay is of a cluster; leave out --scope, or use -d bridge")
	}
	s.Shared = f.scope == overlay.ScopeCluster && s.Driver != overlay.DriverOverlay
	s.IPv4 = s.IPv4 && !s.HasNoLinks()
	s.Labels, s.Options, s.IPAM.Options = toMap(f.labels), toMap(f.options), toMap(f.ipam)
	if s.IPAM.Driver == "default" { // Docker's name of its own
		s.IPAM.Driver = ""
	}
	if !s.HasPluginDriver() {
		if v, there := s.Options[encryptedOption]; there {
			s.Encrypted = v != "false"
			delete(s.Options, encryptedOption)
		}
		s.Options = overlay.Plain(s.Driver, s.Options)
	}
	if err := f.place(s); err != nil {
		return err
	}
	f.stand(s)
	return s.ValidateNew()
}

// stand puts the parents together. The one of a network of a single node is an option of its
// driver, as is one that Docker's hands give a shared network.
func (f *createFlags) stand(s *overlay.NetworkSpec) {
	s.Parents = toMap(f.parents)
	all, one := s.Parents[overlay.OtherNodes], s.Options[parentOption]
	switch {
	case !s.Shared && all != "" && len(s.Parents) == 1 && one == "":
		if s.Options == nil {
			s.Options = map[string]string{}
		}
		s.Options[parentOption], s.Parents = all, nil
	case s.Shared && one != "" && all == "":
		if s.Parents == nil {
			s.Parents = overlay.Parents{}
		}
		s.Parents[overlay.OtherNodes] = one
		delete(s.Options, parentOption)
	}
}

const (
	parentOption    = "parent"
	encryptedOption = "encrypted" // Docker's form of --encrypted
)

func (f *createFlags) parentFlag(fs *pflag.FlagSet) {
	wordList(fs, &f.parents, "parent", "[node=]link",
		"link that the network stands on, for macvlan: of a node, or of all others; there a pattern like en* does", parseParent)
}

func parseParent(option, s string) (pair[string], error) {
	node, link, named := strings.Cut(s, "=")
	if !named {
		node, link = overlay.OtherNodes, s
	}
	if node == "" || link == "" {
		return pair[string]{}, overlay.Errorf(overlay.Invalid,
			"%s %q names no link; write it as eth0, or node1=eth0", option, s)
	}
	return pair[string]{node, link}, nil
}

// place puts the subnets together.
func (f *createFlags) place(s *overlay.NetworkSpec) error {
	for _, p := range f.subnets {
		s.Subnets = append(s.Subnets, overlay.Subnet{Prefix: p})
		s.IPv6 = s.IPv6 || p.Addr().Is6()
	}
	for _, a := range f.gateways {
		n, err := f.subnetOf(s, "--gateway", a, a)
		if err != nil {
			return err
		}
		if n.Gateway.IsValid() {
			return fmt.Errorf("--gateway %s and %s are both for subnet %s; a subnet has one",
				n.Gateway, a, n.Prefix)
		}
		n.Gateway = a
	}
	for _, given := range f.ranges {
		r := given.Masked()
		if r != given {
			f.notes = append(f.notes, fmt.Sprintf("--ip-range %s is the range %s", given, r))
		}
		n, err := f.subnetOf(s, "--ip-range", r, r.Addr())
		if err != nil {
			return err
		}
		if n.Range.IsValid() {
			return fmt.Errorf("--ip-range %s and %s are both for subnet %s; a subnet has one",
				n.Range, r, n.Prefix)
		}
		n.Range = r
	}
	for _, a := range f.aux {
		n, err := f.subnetOf(s, "--aux-address", a.value, a.value)
		if err != nil {
			return err
		}
		if n.Aux == nil {
			n.Aux = map[string]netip.Addr{}
		}
		n.Aux[a.key] = a.value
	}
	return nil
}

// subnetOf is the subnet that an address given with a flag belongs to.
func (f *createFlags) subnetOf(
	s *overlay.NetworkSpec, flag string, what fmt.Stringer, a netip.Addr,
) (*overlay.Subnet, error) {
	for i := range s.Subnets {
		if s.Subnets[i].Prefix.Contains(a) {
			return &s.Subnets[i], nil
		}
	}
	return nil, fmt.Errorf("%s %s is in none of the subnets given; add a --subnet that contains it",
		flag, what)
}
