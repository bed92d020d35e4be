package overlay

import (
	"fmt"
	"testing"
)

func TestVirtualPorts(t *testing.T) {
	const all = "[0:0/tcp 0:0/udp 0:0/sctp]"
	web := []ServicePort{{Proto: "tcp", Port: 80, Target: 8080}}
	to := func(proto string, target, count uint16) Publish {
		return Publish{Proto: proto, Port: 1000, Target: target, Count: count}
	}
	for name, c := range map[string]struct {
		ports   []ServicePort
		publish []Publish
		want    string
		probe   uint16
	}{
		"no ports":          {nil, nil, all, 0},
		"only published":    {nil, []Publish{to("udp", 53, 0), to("tcp", 80, 0)}, all, 80},
		"declared target":   {web, []Publish{to("tcp", 80, 0)}, "[80:8080/tcp]", 8080},
		"backend's port":    {web, []Publish{to("tcp", 8080, 0)}, "[80:8080/tcp 8080:8080/tcp]", 8080},
		"another protocol":  {web, []Publish{to("udp", 80, 0)}, "[80:8080/tcp 80:80/udp]", 8080},
		"overlapping range": {web, []Publish{to("tcp", 79, 3), to("tcp", 81, 0)}, "[80:8080/tcp 79:79/tcp 81:81/tcp]", 8080},
		"long range":        {web, []Publish{to("udp", 40000, 10000)}, "[80:8080/tcp 0:0/udp]", 8080},
	} {
		s := ServiceSpec{Ports: c.ports, Publish: c.publish}
		if got := fmt.Sprint(s.VirtualPorts()); got != c.want || s.ProbePort() != c.probe {
			t.Errorf("%s: ports %s, probe port %d; want %s, %d", name, got, s.ProbePort(), c.want, c.probe)
		}
	}
}
