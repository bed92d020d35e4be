//go:build linux

package guides

import (
	"encoding/json"
	"fmt"
	"maps"
	"net/http"
	"net/netip"
	"slices"
	"strings"
	"testing"

	"github.com/heddle-net/heddle/e2e/harness"
)

const (
	cloudflareList  = "GET /client/v4/zones/023e105f/dns_records"
	cloudflareBatch = "POST /client/v4/zones/023e105f/dns_records/batch"
)

type cloudflareRecord struct {
	ID       string          `json:"id"`
	Name     string          `json:"name"`
	Type     string          `json:"type"`
	Content  string          `json:"content"`
	TTL      int             `json:"ttl"`
	Proxied  bool            `json:"proxied"`
	Comment  *string         `json:"comment"`
	Tags     []string        `json:"tags"`
	Settings map[string]bool `json:"settings"`
}

// cloudflareMock has one zone.
type cloudflareMock struct {
	mockAPI
	records []cloudflareRecord
	lastID  int
}

func cloudflareError(status, code int, message string) apiFault {
	return apiFault{status, fmt.Sprintf(`{"result":null,"success":false,"errors":[{"code":%d,"message":%q}],"messages":[]}`, code, message)}
}

func (m *cloudflareMock) routes() http.Handler {
	succeed := func(w http.ResponseWriter, result any) {
		_ = json.NewEncoder(w).Encode(map[string]any{"result": result, "success": true, "errors": []any{}, "messages": []any{}})
	}

	mux := http.NewServeMux()
	mux.HandleFunc(cloudflareList, func(w http.ResponseWriter, r *http.Request) {
		isOther := func(record cloudflareRecord) bool { return !strings.EqualFold(record.Name, r.FormValue("name.exact")) }
		succeed(w, slices.DeleteFunc(slices.Clone(m.records), isOther))
	})
	mux.HandleFunc(cloudflareBatch, func(w http.ResponseWriter, r *http.Request) {
		var batch struct{ Deletes, Posts []cloudflareRecord }
		decoder := json.NewDecoder(r.Body)
		decoder.DisallowUnknownFields()
		if err := decoder.Decode(&batch); err != nil {
			cloudflareError(http.StatusBadRequest, 9207, "Request body is invalid.").send(w)
		} else if fault := m.apply(batch.Deletes, batch.Posts); fault.status != 0 {
			fault.send(w)
		} else {
			succeed(w, batch)
		}
	})
	return mux
}

// apply makes all of the changes, or none.
func (m *cloudflareMock) apply(deletes, posts []cloudflareRecord) apiFault {
	records := slices.Clone(m.records)
	for _, gone := range deletes {
		i := slices.IndexFunc(records, func(r cloudflareRecord) bool { return r.ID == gone.ID })
		if i < 0 {
			return cloudflareError(http.StatusNotFound, 81044, "Record does not exist.")
		}
		records = slices.Delete(records, i, i+1)
	}

	for _, post := range posts {
		addr, err := netip.ParseAddr(post.Content)
		if err != nil || addr.Is4() != (post.Type == "A") {
			return cloudflareError(http.StatusBadRequest, 1004, "DNS Validation Error")
		}
		m.lastID++
		post.ID, post.Content = fmt.Sprint(m.lastID), addr.String()
		if slices.ContainsFunc(records, func(r cloudflareRecord) bool { return r.Name == post.Name && r.Content == post.Content }) {
			return cloudflareError(http.StatusBadRequest, 81058, "An identical record already exists.")
		}
		records = append(records, post)
	}
	m.records = records
	return apiFault{}
}

func TestCloudflareHook(t *testing.T) {
	harness.Parallel(t)
	env := startHookHost(t, "cloudflare")
	mock := &cloudflareMock{records: []cloudflareRecord{
		{ID: "text", Name: httpsName, Type: "TXT", Content: "kept"},
		{ID: "mail", Name: "mail.example.com", Type: "A", Content: "192.0.2.25"},
	}}
	url := env.serveAPI(&mock.mockAPI, cloudflareError(http.StatusUnauthorized, 10000, "Authentication error"), mock.routes())
	settings := "API=" + url + "/client/v4 ZONE_ID=023e105f RECORD=Shop.example.com. TOKEN=" + hookSecret
	check := func(values, wantError, wantRecords string, wantWrites int) (last cloudflareRecord) {
		t.Helper()
		env.runHook(values, wantError)
		mock.Lock()
		defer mock.Unlock()
		var records []string
		for _, last = range mock.records {
			records = append(records, last.ID+"="+last.Content)
		}
		if got, want := strings.Join(records, " "), "text=kept mail=192.0.2.25 "+wantRecords; got != want || mock.writes != wantWrites {
			t.Errorf("after %q (%s), the zone has %s after %d writes; want %s after %d", values, wantError, got, mock.writes, want, wantWrites)
		}
		mock.faults, mock.writes = nil, 0
		return last
	}
	change := func(edit func()) {
		mock.Lock()
		defer mock.Unlock()
		edit()
	}

	env.configure(settings)
	const dualStack = "1=192.0.2.1 2=192.0.2.2 3=2001:db8::1"
	if created := check("192.0.2.1,2001:db8::1 192.0.2.2", "", dualStack, 1); created.TTL != 60 || created.Proxied || created.Name != httpsName {
		t.Errorf("a name without addresses got %+v, want a TTL of 60 and no proxy", created)
	}
	check("192.0.2.2 192.0.2.2 2001:0DB8:0::01,192.0.2.1", "", dualStack, 0)
	check("192.0.2.2", "", "2=192.0.2.2", 1)

	change(func() {
		r := &mock.records[2]
		r.TTL, r.Proxied, r.Comment, r.Tags, r.Settings = 1, true, new("it's a shop"), []string{"team:web"}, map[string]bool{"ipv4_only": true}
	})
	got, err := json.Marshal(check("192.0.2.3", "", "4=192.0.2.3", 1))
	if want := `"ttl":1,"proxied":true,"comment":"it's a shop","tags":["team:web"],"settings":{"ipv4_only":true}}`; err != nil || !strings.HasSuffix(string(got), want) {
		t.Errorf("the new record is %s (%v), want the settings %s", got, err, want)
	}

	const kept = "5=192.0.2.4"
	const invalid = "192.0.2.256 192.0.2.01 192.0.2. 1922 2001:::1 1:2 1::2::3 1:2:3:4::5:6:7:8 n4"
	check(invalid+",192.0.2.4", "skipped invalid addresses: "+invalid, kept, 1)
	for _, values := range []string{"n1", ",", ""} {
		check(values, "no valid address", kept, 0)
	}

	faults := map[string]apiFault{
		"HTTP 429":   cloudflareError(http.StatusTooManyRequests, 971, "Please wait and consider throttling your request speed"),
		"HTTP 403":   cloudflareError(http.StatusForbidden, 10000, "Authentication error"),
		"identical":  cloudflareError(http.StatusBadRequest, 81058, "An identical record already exists."),
		"Validation": cloudflareError(http.StatusOK, 1004, "DNS Validation Error"),
	}
	maps.Copy(faults, unparsableResponses)
	for wantError, fault := range faults {
		for writes, route := range []string{cloudflareList, cloudflareBatch} {
			change(func() { mock.faults = map[string]apiFault{route: fault} })
			check("192.0.2.5", wantError, kept, writes)
		}
	}

	env.configure(settings, "TOKEN=revoked")
	check("192.0.2.5", "HTTP 401", kept, 0)
}
