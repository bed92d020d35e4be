package httpjson

import (
	"net/http"
	"net/http/httptrace"
	"net/textproto"
)

// waitingHeader carries progress messages in interim responses (RFC 9110, section 15.2). A client
// opts in by setting it on the request, because not all clients can handle them.
const waitingHeader = "Heddle-Waiting"

// Interim wraps h so that calls to Waiting send interim responses. Handlers must call Waiting
// before they write the response, and not concurrently.
func Interim(h http.Handler) http.Handler {
	return http.HandlerFunc(func(w http.ResponseWriter, r *http.Request) {
		if r.Header.Get(waitingHeader) != "" {
			r = r.WithContext(WithProgress(r.Context(), func(what string) {
				w.Header().Set(waitingHeader, what)
				w.WriteHeader(http.StatusProcessing)
				w.Header().Del(waitingHeader)
			}))
		}
		h.ServeHTTP(w, r)
	})
}

// AskInterim returns a request that opts in to interim responses and calls waiting with each
// progress message.
func AskInterim(r *http.Request, waiting func(what string)) *http.Request {
	r = r.WithContext(httptrace.WithClientTrace(r.Context(), &httptrace.ClientTrace{
		Got1xxResponse: func(_ int, h textproto.MIMEHeader) error {
			if what := h.Get(waitingHeader); what != "" {
				waiting(what)
			}
			return nil
		},
	}))
	r.Header.Set(waitingHeader, "?")
	return r
}
