"""The reports of ``requorum backup``. A run's report contains that of ``backup create``, so the core has it."""
