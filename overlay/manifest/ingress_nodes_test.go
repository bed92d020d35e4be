package manifest

import (
	"fmt"
	"strings"
	"testing"
)

// twoSites declares the services a and b with port 80. Their lists are separated by commas; "-" omits the
// port, and "" the list.
func twoSites(a, b string) string {
	file := "[[network]]\nname = 'blue'\n"
	for i, nodes := range []string{a, b} {
		file += fmt.Sprintf("[[service]]\nname = '%c'\nnetwork = 'blue'\n", 'a'+i)
		if nodes != "-" {
			file += "publish = '80:80'\n"
		}
		if nodes != "-" && nodes != "" {
			file += fmt.Sprintf("ingress-node = '%s'\n", nodes)
		}
	}
	return file
}

// Every valid arrangement is reached from every other in one apply.
func TestPortsAndNodesMoveBetweenServices(t *testing.T) {
	arrangements := [][2]string{{"n1", "n2"}, {"n2", "n1"}, {"n2,n1", "-"}, {"-", "n1,n2"}, {"", "-"}, {"-", ""}}
	for _, from := range arrangements {
		for _, to := range arrangements {
			c := newCluster(t)
			c.apply(twoSites(from[0], from[1]), false)
			c.apply(twoSites(to[0], to[1]), false)
			c.checkMatches(twoSites(to[0], to[1]), false)
		}
	}
}

func TestIngressNodesInPlans(t *testing.T) {
	c := newCluster(t)
	c.apply(twoSites("n1", "-"), false)
	for file, want := range map[string]string{
		twoSites("n1", "n1,n2"): "port 80/tcp is also published by service",
		twoSites("n1", ""):      "port 80/tcp is also published by service",
		twoSites("n1,n77", "-"): `ingress node "n77" not found`,
		twoSites("", "-"):       "so its ingress ports open on every node",
		strings.Replace(twoSites("n1", "-"), "'n1'", "[]", 1): "the list is empty",
		twoSites(strings.Repeat("n1,", 1000)+"n1", "-"):       "use at most 1000",
	} {
		if plan, err := c.plan(file, false); !strings.Contains(fmt.Sprint(plan.Warnings, err), want) {
			t.Errorf("got %v, %v; want %q", plan.Warnings, err, want)
		}
	}
	c.checkMatches(twoSites(strings.Repeat("n1,", 999)+"n1", "-"), false)
}
