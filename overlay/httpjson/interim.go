package httpjson

import (
	"net/http"
	"net/http/httptrace"
	"net/textproto"
	"sync"
)

// waitingHeader carries progress messages in interim responses (RFC 9110, section 15.2). A client
// opts in by setting it on the request, because not all clients can handle them.
const waitingHeader = "Heddle-Waiting"

// Interim wraps h so that calls to Waiting send interim responses. Handlers must call Waiting
// before they write the response.
func Interim(h http.Handler) http.Handler {
	return http.HandlerFunc(func(w http.ResponseWriter, r *http.Request) {
		if r.Header.Get(waitingHeader) != "" {
			var mu sync.Mutex // h may report progress from several goroutines
			sendInterim := func(what string) {
				mu.Lock()
				defer mu.Unlock()
				w.Header().Set(waitingHeader, what)
				w.WriteHeader(http.StatusProcessing)
				w.Header().Del(waitingHeader)
			}
			r = r.WithContext(WithProgress(r.Context(), sendInterim))
		}
		h.ServeHTTP(w, r)
	})
}

// RequestInterim returns a request that opts in to interim responses and calls waiting with each
// progress message.
func RequestInterim(r *http.Request, waiting func(what string)) *http.Request {
	trace := &httptrace.ClientTrace{
		Got1xxResponse: func(_ int, h textproto.MIMEHeader) error {
			if what := h.Get(waitingHeader); what != "" {
				waiting(what)
			}
			return nil
		},
	}

	r = r.WithContext(httptrace.WithClientTrace(r.Context(), trace))
	r.Header.Set(waitingHeader, "?")
	return r
}
