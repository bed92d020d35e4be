package main

import (
	"net/netip"
	"slices"
	"strings"
	"testing"

	"github.com/spf13/cobra"
	"github.com/spf13/pflag"

	"github.com/heddle-net/heddle/overlay"
)

func TestSplitByNetwork(t *testing.T) {
	network := func(name, driver, subnet string, internal bool) overlay.NetworkRow {
		return overlay.NetworkRow{
			ID: overlay.NetworkID(name), Name: name, Driver: driver, Internal: internal, EnableIPv4: true,
			IPAM: overlay.IPAMRow{Config: []overlay.IPAMConfigRow{{Subnet: netip.MustParsePrefix(subnet)}}},
		}
	}
	refs := []string{"c", "a", "b"}
	rows := []overlay.NetworkRow{
		network("c", overlay.DriverOverlay, "10.3.0.0/24", false),
		network("a", overlay.DriverOverlay, "10.1.0.0/24", true),
		network("b", overlay.DriverBridge, "10.2.0.0/24", false),
	}
	inA, inC := netip.MustParseAddr("10.1.0.9"), netip.MustParseAddr("10.3.0.9")
	base := overlay.AttachRequest{IP: inC, Service: "shop", Publish: []overlay.Publish{{Port: 8080, Target: 80}}}
	got, err := splitByNetwork(base, refs, rows, []netip.Addr{inA, inC})
	if err != nil {
		t.Fatal(err)
	}
	for i, want := range []struct {
		ip      netip.Addr
		service string
		ports   int
	}{{inC, "shop", 0}, {inA, "shop", 0}, {netip.Addr{}, "", 1}} {
		if r := got[i]; r.Network != refs[i] || r.IP != want.ip || r.Service != want.service || len(r.Publish) != want.ports {
			t.Errorf("network %s: got %+v, want %+v", refs[i], r, want)
		}
	}
	for _, ips := range [][]netip.Addr{{inA, inA.Next()}, {netip.MustParseAddr("10.9.0.9")}} {
		if _, err := splitByNetwork(base, refs, rows, ips); overlay.KindOf(err) != overlay.Invalid {
			t.Errorf("addresses %v: got %v, want an invalid request", ips, err)
		}
	}
}

// Every flag of every command either accepts several values or is reported when it is repeated.
func TestEveryRepeatedFlagIsKeptOrReported(t *testing.T) {
	var visit func(cmd *cobra.Command)
	visit = func(cmd *cobra.Command) {
		cmd.LocalFlags().VisitAll(func(f *pflag.Flag) {
			args := []string{"--" + f.Name + "=1", "--" + f.Name + "=2"}
			reported := slices.Contains(replacedFlags(cmd.Flags(), args), f.Name)
			if repeatable := strings.Contains(f.Usage, "may be repeated"); reported == repeatable {
				t.Errorf("%s --%s: repeatable is %t and reported is %t", cmd.CommandPath(), f.Name, repeatable, reported)
			}
		})
		for _, sub := range cmd.Commands() {
			visit(sub)
		}
	}
	visit((&cli{env: func(string) string { return "" }}).root())
}
