package containerengine

import (
	"strings"
	"testing"

	"github.com/heddle-net/heddle/internal/composelabel"
	"github.com/heddle-net/heddle/overlay/tracing"
)

func TestAbsencesStayInProject(t *testing.T) {
	container := func(project, service string, isRunning bool) Container {
		name := project + "-" + service + "-1"
		return Container{
			ID: name, Name: name, Running: isRunning, Labels: map[string]string{composelabel.Project: project, composelabel.Service: service},
			Networks: []NetworkAttachment{{Network: project + "_default", NetworkID: project}},
		}
	}
	crashed := container("data", "db", false)
	crashed.exitCode = 137
	containers := []Container{
		container("blog", "db", true), container("wiki", "db", false), crashed,
		container("shop", "web", true), container("shop", "cache", false), container("shop", "queue", true),
		{ID: "mail", Name: "mail", Running: true},
	}
	attached := map[string][]string{"blog-db-1": {"blog"}, "data-db-1": {"shop"}, "shop-web-1": {"shop"}}

	for name, tt := range map[string]struct {
		q    tracing.NameQuery
		want string
	}{
		"in the network":          {tracing.NameQuery{Name: "db", Project: "shop"}, "data-db-1 is stopped (exit code 137): docker start data-db-1"},
		"a client of no project":  {tracing.NameQuery{Name: "db"}, "data-db-1 is stopped (exit code 137): docker start data-db-1"},
		"in another network":      {tracing.NameQuery{Name: "blog-db-1"}, ""},
		"its project's":           {tracing.NameQuery{Name: "queue", Project: "shop"}, "shop-queue-1 is not in network shop: docker network connect shop shop-queue-1"},
		"no project's":            {tracing.NameQuery{Name: "mail", Project: "shop"}, "mail is not in network shop: docker network connect shop mail"},
		"hidden from a worker":    {tracing.NameQuery{Name: "shop-cache-1", IsInsideOnly: true}, ""},
		"a stopped neighbor":      {tracing.NameQuery{Name: "cache", Client: "shop-web-1", IsInsideOnly: true}, "shop-cache-1 is stopped: docker start shop-cache-1"},
		"a neighbor that runs":    {tracing.NameQuery{Name: "queue", Client: "shop-web-1", IsInsideOnly: true}, ""},
		"one that can be reached": {tracing.NameQuery{Name: "web"}, ""},
	} {
		tt.q.Networks = []string{"shop"}
		var got []string
		for _, a := range (nameSearch{NameQuery: tt.q, attached: attached, engine: "docker"}).absences(containers) {
			got = append(got, a.Container+" "+a.Reason+": "+a.Command)
		}
		if strings.Join(got, "; ") != tt.want {
			t.Errorf("%s: got %q, want %q", name, got, tt.want)
		}
	}
}
