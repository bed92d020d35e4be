package main

import (
	"net/netip"
	"strings"
	"testing"

	"github.com/heddle-net/heddle/overlay"
	"github.com/heddle-net/heddle/overlay/portspec"
)

// An accepted value is valid and survives a round trip. A rejected one gives a one-line error of
// kind Invalid.
func FuzzPublish(f *testing.F) {
	for _, s := range []string{
		"80", "8080:80", "8080:80/udp", "80-82", "8080-8082:80-82/TCP", "192.0.2.1:8080:80", "192.0.2.1::80", "[fd00::1]:8080:80", "[fd00::1]::80",
		"", ":", "::", ":::", "[", "[]", "[]:", "[]:80", "[::]:80:80", "[fe80::1%eth0]:1:2", "[::ffff:1.2.3.4]:1:2", "0:1", "1:0", "65536", "1-65535:1-65535", "9-1", "-", "1-", "1:2/", "1:2/tcp/udp", "+1:2", "1_0:2", "1:2\n3",
		"target=80", "published=8080,target=80,protocol=udp,mode=host,host_ip=fd00::1", "published=1-2,target=3-4", "target=", "=", ",", "target=1,target=2", "mode=local", "Target = 80 , Mode = ingress", "target=1,x\n=2",
	} {
		f.Add(s)
	}
	f.Fuzz(func(t *testing.T, s string) {
		checkPublish(t, s, portspec.ServicePublish, overlay.PublishIngress, overlay.PublishLocal)
		checkPublish(t, s, commaList(portspec.WorkloadPublish), "")
	})
}

func checkPublish(t *testing.T, s string, parse func(option, s string) ([]overlay.Publish, error), modes ...overlay.PublishMode) {
	all, err := parse("--publish", s)
	if err != nil {
		checkParseError(t, s, err)
		return
	}
	if len(all) == 0 {
		t.Fatalf("%q parsed to no ports", s)
	}
	for _, p := range all {
		if p.Port != 0 {
			again, err := parse("--publish", p.String())
			if err != nil || len(again) != 1 || again[0].String() != p.String() {
				t.Fatalf("%q parsed to %v, which parsed to %v, %v", s, p, again, err)
			}
		}
		if p.Mode == overlay.PublishIngress {
			p.Addr = netip.Addr{} // rejected in this mode, but only once all flags are known
		}
		if err := overlay.ValidatePublish([]overlay.Publish{p}, modes...); err != nil {
			t.Fatalf("%q is %+v: %v", s, p, err)
		}
	}
}

// Common variations in spelling parse to the same ports.
func TestPublishSyntaxVariants(t *testing.T) {
	for s, want := range map[string]string{
		"8080:80":                          "8080:80/tcp",
		" 8080:80/UDP ":                    "8080:80/udp",
		"8090:80, 8091:81":                 "8090:80/tcp 8091:81/tcp",
		"0.0.0.0:8080:80":                  "0.0.0.0:8080:80/tcp",
		":8080:80":                         "8080:80/tcp",
		"[::]:8081:80":                     "[::]:8081:80/tcp",
		"3868:3868/sctp,3868:3868":         "3868:3868/sctp 3868:3868/tcp",
		"30000-39999:30000-39999/udp":      "30000-39999:30000-39999/udp",
		"192.0.2.1:9000-9001:80-81,53/udp": "192.0.2.1:9000-9001:80-81/tcp 0:53/udp",
	} {
		for _, parse := range []func(option, s string) ([]overlay.Publish, error){commaList(portspec.WorkloadPublish), portspec.ServicePublish} {
			all, err := parse("-p", s)
			got := make([]string, len(all))
			for i, p := range all {
				got[i] = p.String()
			}
			if strings.Join(got, " ") != want {
				t.Errorf("%q is %q, %v; want %q", s, got, err, want)
			}
		}
	}
}

func checkParseError(t *testing.T, s string, err error) {
	if overlay.KindOf(err) != overlay.Invalid || strings.ContainsAny(err.Error(), "\n\r") || len(err.Error()) > 300+6*len(s) {
		t.Fatalf("%q: %q", s, err)
	}
}

func FuzzServicePort(f *testing.F) {
	for _, s := range []string{"80", "80:8080", "web:80", "web:80:8080/udp", "80/UDP", "", ":", "a:", ":80", "80:", "a:b:c", "1:2:3", "a:1:2:3", "0", "65536", "web-1.x:1", "\n:1", "1a:2", "ä:80"} {
		f.Add(s)
	}
	f.Fuzz(func(t *testing.T, s string) {
		p, err := portspec.ServicePort("--port", s)
		if err != nil {
			checkParseError(t, s, err)
			return
		}
		spec := overlay.ServiceSpec{Name: "a", Mode: overlay.ModeVIP, Ports: []overlay.ServicePort{p}}
		if err := spec.Validate(); err != nil {
			t.Fatalf("%q is %+v: %v", s, p, err)
		}
		if again, err := portspec.ServicePort("--port", p.String()); err != nil || again != p {
			t.Fatalf("%q parsed to %v, which parsed to %v, %v", s, p, again, err)
		}
		if again, err := portspec.ServicePort("--port", portRow(p).String()); err != nil || again != p {
			t.Fatalf("%q is shown as %v, which parsed to %v, %v", s, portRow(p), again, err)
		}
	})
}

func FuzzProtoPorts(f *testing.F) {
	for _, s := range []string{"80", "80/udp", "80-82/tcp", "1-65535", "82-80", "0", "", "-", "80:80", "x", "80, 90/sctp"} {
		f.Add(s)
	}
	f.Fuzz(func(t *testing.T, s string) {
		all, err := commaList(portspec.ProtoPort)("--port-rm", s)
		if err != nil {
			checkParseError(t, s, err)
			return
		}
		for _, p := range all {
			if again, err := portspec.ProtoPort("--port-rm", p.String()); p.Port == 0 || err != nil || again != p {
				t.Fatalf("%q parsed to %v, which parsed to %v, %v", s, p, again, err)
			}
		}
	})
}
