databaseChangeLog:
  - includeAll:
      path: changelog
