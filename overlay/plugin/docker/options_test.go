package docker

import (
	"fmt"
	"strings"
	"testing"

	"github.com/heddle-net/heddle/overlay"
)

func TestApplyOptions(t *testing.T) {
	for _, tc := range []struct {
		network, option string
		want            string // the driver's options, the ignored ones and the labels; or part of the error
	}{
		{"overlay", "bridge.name=br-app", "map[] [bridge.name] map[]"},
		{"bridge", "bridge.name=br-app", "map[name:br-app] [bridge.name] map[]"},
		{"overlay", "enable_ipv6=false", "map[] [] map[]"},
		{"bridge", "enable_ipv6=true", "map[] [enable_ipv6] map[]"},
		{"overlay", "enable_ipv4=perhaps", "use true or false"},
		{"overlay", "driver.mtu=1400", "map[mtu:1400] [] map[]"},
		{"overlay", "driver.mtu=0", "map[] [] map[]"},
		{"overlay", "driver.overlay.vxlanid_list=4097", "map[] [driver.overlay.vxlanid_list] map[]"},
		{"overlay", "container_iface_prefix=net", "map[] [] map[docker.interface-prefix:net]"},
		{"overlay", "container_iface_prefix=a/b", "at most 14"},
		{"overlay", "bridge.enable_icc=True", "map[] [] map[]"},
		{"bridge", "bridge.enable_icc=0", "map[icc:false] [] map[]"},
		{"overlay", "bridge.enable_icc=false", "not supported"},
		{"internal", "bridge.enable_icc=false", "not supported"},
		{"overlay", "bridge.enable_ip_masquerade=1", "map[] [] map[]"},
		{"overlay", "bridge.enable_ip_masquerade=false", "always masqueraded"},
		{"internal", "bridge.enable_ip_masquerade=false", "map[] [bridge.enable_ip_masquerade] map[]"},
		{"overlay", "bridge.host_binding_ipv4=0.0.0.0", "map[] [] map[]"},
		{"overlay", "bridge.host_binding_ipv4=127.0.0.1", "-p 127.0.0.1:8080:80"},
		{"bridge", "bridge.host_binding_ipv4=127.0.0.1", "map[binding:127.0.0.1] [] map[]"},
		{"overlay", "host_ipv4=192.0.2.1", "driver=bridge"},
		{"bridge", "bridge.gateway_mode_ipv4=nat", "map[] [] map[]"},
		{"bridge", "bridge.gateway_mode_ipv4=routed", "use nat"},
		{"bridge", "bridge.gateway_mode_ipv6=routed", "map[] [bridge.gateway_mode_ipv6] map[]"},
		{"internal", "bridge.gateway_mode_ipv4=isolated", "map[] [] map[]"},
		{"bridge", "bridge.gateway_mode_ipv4=isolated", "make the network internal"},
		{"bridge", "bridge.inhibit_ipv4=true", "not supported"},
		{"bridge", "bridge.trusted_host_interfaces=eth1", "not supported"},
		{"overlay", "advertise_addr_nmsgs=1", "map[] [] map[]"},
		{"overlay", "bridge.enable_iccc=false", "unknown network option"},
	} {
		spec := overlay.NetworkSpec{Name: "app", Driver: tc.network, IPv4: true, Labels: map[string]string{}}
		if tc.network == "internal" {
			spec.Driver, spec.Internal = overlay.DriverOverlay, true
		}
		key, value, _ := strings.Cut(tc.option, "=")
		ignored, err := ApplyOptions(&spec, map[string]string{optionPrefix + key: value})
		if err == nil {
			err = spec.Validate()
		}
		got := fmt.Sprint(spec.Options, ignored, spec.Labels)
		if err != nil {
			got = err.Error()
		}
		if !strings.Contains(got, tc.want) {
			t.Errorf("%s on %s: got %s, want %s", tc.option, tc.network, got, tc.want)
		}
	}
}

func TestPrefixForName(t *testing.T) {
	for name, want := range map[string]string{"lan0": "lan", "eth0": "eth", "eth10": "eth1", "eth1": "", "uplink": "", "0": ""} {
		if got, err := prefixForName(name); got != want || (err != nil) != (want == "") {
			t.Errorf("prefixForName(%q) = %q, %v; want %q", name, got, err, want)
		}
	}
}

func TestOptionsAreAppliedReportedOrRefused(t *testing.T) {
	for want, options := range map[string][]string{
		"quiet": {"mtu=1400", "encrypted", "multicast=true", optionPrefix + "bridge.name=br0", optionPrefix + "windowsshim.x"},
		"reported": {
			"foo=bar", "node=1", "a b", "org.example.internal", "letsencrypt", "interval=5", optionPrefix + "future=1",
			optionPrefix + "mtu=1400", optionPrefix + "bridge.gateway_mode_ipv4=nat-unprotected", strings.Repeat("x", 5000),
		},
		"refused": {
			"encrypt", "Encrypted", "encryption=true", "encyrpted", "enable_encryption", "--encrypted", "heddle.encrypted",
			optionPrefix + "driver.encrypted", optionPrefix + "enable_icc=false", "internal=true", "icc=false",
			"drivr=bridge", "parent=eth0", "MTU=1400", "multicast_rate=1", "heddle.colour",
		},
	} {
		for _, option := range options {
			spec := overlay.NetworkSpec{Name: "app", Driver: overlay.DriverOverlay, IPv4: true, Labels: map[string]string{}}
			key, value, _ := strings.Cut(option, "=")
			ignored, err := ApplyOptions(&spec, map[string]string{key: value})
			spec.Labels[LabelIgnoredOptions] = strings.Join(ignored, " ")

			got := "quiet"
			if err != nil || spec.Validate() != nil {
				got = "refused"
			} else if len(OptionWarnings(spec)) == 1 {
				got = "reported"
			}
			if got != want {
				t.Errorf("%.60s is %s, want %s", option, got, want)
			}
		}
	}
}
