package containerengine

import (
	"encoding/json"
	"log/slog"
	"net"
	"net/http"
	"path/filepath"
	"slices"
	"strings"
	"testing"

	"github.com/heddle-net/heddle/overlay"
	"github.com/heddle-net/heddle/overlay/plugin/docker"
)

func TestImageLabelsAreIgnoredUnderAPolicy(t *testing.T) {
	socket := filepath.Join(t.TempDir(), "s")
	l, err := net.Listen("unix", socket)
	if err != nil {
		t.Fatal(err)
	}
	server := &http.Server{Handler: http.HandlerFunc(func(w http.ResponseWriter, r *http.Request) {
		switch r.URL.Path {
		case "/images/labelled/json":
			labels := map[string]string{LabelService: "web", "heddle.proxy": "traefik", "role": "x"}
			_ = json.NewEncoder(w).Encode(map[string]any{"Config": map[string]any{"Labels": labels}})
		case "/images/gone/json":
			w.WriteHeader(http.StatusNotFound)
		default:
			w.WriteHeader(http.StatusInternalServerError)
		}
	})}
	go func() { _ = server.Serve(l) }()
	defer server.Close()
	node := &fakeNode{cluster: map[overlay.NetworkID]overlay.Network{"open": {}, "closed": {Policy: &overlay.NetworkPolicy{}}}}
	f := NewFollower(socket, node, node, slog.New(slog.DiscardHandler))
	defer f.Close()
	infos := endpointInfos{"d1": {container: "c1"}}
	for name, tt := range map[string]struct {
		network        overlay.NetworkID
		image, service string
		ignored        []string
		problem        string
	}{
		"no policy":         {"open", "labelled", "web", nil, ""},
		"inherited":         {"closed", "labelled", "web", []string{"heddle.proxy", LabelService}, "its image sets them"},
		"overridden":        {"closed", "labelled", "shop", []string{"heddle.proxy"}, "its image sets them"},
		"image was removed": {"closed", "gone", "shop", []string{"heddle.proxy", LabelService}, "image is gone"},
		"engine fails":      {"closed", "broken", "web", nil, "failed to read"},
	} {
		labels := map[string]string{LabelService: tt.service, "heddle.proxy": "traefik", "role": "x"}
		local := []overlay.Endpoint{{ID: "e1", NetworkID: tt.network, Labels: map[string]string{docker.LabelEndpoint: "d1"}}}
		problems := ""
		ignored, known := f.ignoredLabels(t.Context(), []Container{{ID: "c1", Name: "app", Image: tt.image, Labels: labels}}, infos, local,
			func(err error) { problems += err.Error() })
		if !slices.Equal(ignored["e1"], tt.ignored) || !strings.Contains(problems, tt.problem) || (problems == "") != (tt.problem == "") {
			t.Errorf("%s: ignored %q with problems %q", name, ignored["e1"], problems)
		}
		all, _ := describe(known, infos, local, ignored)
		if (len(all) == 0) != (tt.image == "broken") {
			t.Errorf("%s: got descriptions %+v", name, all)
		}
		for _, d := range all {
			got := d.Endpoints["e1"]
			if (got.Service == "") != slices.Contains(tt.ignored, LabelService) || len(got.Labels) != 4-len(tt.ignored) {
				t.Errorf("%s: got %+v", name, got)
			}
		}
	}
}
