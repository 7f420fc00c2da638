domain: llm
limits:
  # The gateway reserves the most that a request can use, and settles the model's token count.
  - name: tokens
    per: [api_key]
    limit: 1000/day
    on_unavailable: deny
