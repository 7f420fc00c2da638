domain: llm
limits:
  # Envoy checks this budget before a request and reports the model's token count after the response.
  - name: tokens
    when: { budget: tokens }
    per: [api_key]
    limit: 1000/day
    post_paid: true
    on_unavailable: deny

  # Requests in flight are not counted yet, so this bounds how far a burst can overdraw the budget.
  - name: requests
    when: { budget: requests }
    per: [api_key]
    limit: 30/minute
    on_unavailable: deny
