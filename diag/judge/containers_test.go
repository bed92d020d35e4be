package judge

import (
	"testing"

	"github.com/heddle-net/heddle/internal/composelabel"
	"github.com/heddle-net/heddle/overlay"
	"github.com/heddle-net/heddle/overlay/dns/zone"
	"github.com/heddle-net/heddle/overlay/problem"
	"github.com/heddle-net/heddle/overlay/services/health"
)

func TestOutsideNetworkStaysInItsProject(t *testing.T) {
	type networks = []namesake
	servedBy := func(network, project string) namesake {
		return namesake{network: network, backends: []string{project}, members: []string{project}}
	}
	const noCommand = "^[^`]*$"
	for name, c := range map[string]struct {
		project   string
		in        []string
		namesakes networks
		want      string
	}{
		"no such service":            {"shop", nil, nil, ""},
		"a sole network":             {"shop", nil, networks{{network: "edge", members: []string{"caddy"}}}, "`docker network connect edge web-1`"},
		"without Compose":            {"", []string{"back"}, networks{{network: "edge"}}, "connect edge "},
		"two unknown networks":       {"shop", nil, networks{{network: "a"}, {network: "b"}}, noCommand},
		"its replicas' network":      {"shop", nil, networks{servedBy("a", "blog"), servedBy("b", "shop")}, "in its network b; .*connect b "},
		"named after its project":    {"shop", nil, networks{{network: "cluster-blog"}, {network: "cluster-shop"}}, "connect cluster-shop "},
		"two of its project":         {"shop", nil, networks{{network: "shop_a"}, {network: "shop_b"}}, noCommand},
		"another's and an unknown":   {"shop", nil, networks{servedBy("a", "blog"), {network: "b"}}, noCommand},
		"only another's":             {"shop", nil, networks{servedBy("a", "blog")}, "only other projects[^`]*$"},
		"another's, without Compose": {"", nil, networks{servedBy("a", "blog")}, noCommand},
		"another's, which is down":   {"shop", nil, networks{{network: "blog", members: []string{"blog"}}}, noCommand},
		"another's default network":  {"shop", nil, networks{{network: "blog_default"}}, noCommand},
		"a similar name":             {"shop", nil, networks{servedBy("shop_old_default", "shop_old")}, noCommand},
		"its own lacks the service":  {"shop", []string{"b"}, networks{servedBy("a", "blog")}, ""},
		"its own may lack it":        {"shop", []string{"b"}, networks{{network: "a"}}, noCommand},
	} {
		a := Applicant{Name: "web-1", Engine: "docker", Project: c.project, Service: "web", Networks: c.in}
		checkProblems(t, name, a.outside(c.namesakes), c.want)
	}
}

func TestOneOffContainersMayBeUnhealthy(t *testing.T) {
	zones := new(zone.Table).Next(zone.Input{Networks: []zone.Network{{Network: *shop}}}).Zones()
	for label, want := range map[string]string{"True": "", "False": string(problem.Unhealthy)} {
		e := overlay.Endpoint{Name: "job", NetworkID: shop.ID, Health: health.Status{Engine: health.ContainerUnhealthy}.String()}
		e.Labels = map[string]string{composelabel.OneOff: label}
		checkProblems(t, "oneoff="+label, Unhealthy([]overlay.Endpoint{e}, zones), want)
	}
}
